"""An answer that streams or waits shows nothing once its request's token has been replaced."""

import asyncio
import contextlib
import json

import aiohttp
import pytest
from dwcp_client import DwcpError

from tests.harness.simulated.nodes.world import LEAN, Timers, World

READ, WRITE, NEW = "r" * 32, "w" * 32, "n" * 32
ENTITIES = [f"vm-{number}" for number in range(4)]  # of both nodes
WATCHES = ["/watch", "/watch?from=now", "/watch?from=start&where=/n=1"]


@pytest.fixture
async def region(tmp_path):
    (tmp_path / "read").write_text(READ)
    (tmp_path / "write").write_text(WRITE)
    web = {f"{name}_token": {"file": tmp_path / name} for name in ("read", "write")}
    settings = LEAN | {
        "web": web,
        "state": {"partition_count": 2},
        "mirror": {"enabled": True},
        "consensus": {"enabled": True, "groups": 1},
    }
    async with World(["a"], node_count=2, settings=settings, rare=Timers.BESIDE_STATE) as world:
        await world.start()
        yield world["a"]


@pytest.fixture
async def dwcp(region):
    async with region.client(read_token=READ, write_token=WRITE) as client:
        yield client


def bearer(token):
    return {"Authorization": f"Bearer {token}"}


async def open_watches(stack, region):
    """Open each kind of watch with a bearer token, and one with the console's cookie."""
    requests = [(path, bearer(READ)) for path in WATCHES]
    requests.append(("/watch", {"Cookie": f"dwcp_read_6066={READ}"}))
    session = await stack.enter_async_context(aiohttp.ClientSession())
    return [
        await stack.enter_async_context(session.get(region.node.url + path, headers=headers))
        for path, headers in requests
    ]


async def put_all(dwcp):
    for entity in ENTITIES:
        await dwcp.put(entity, {"n": 1})


@pytest.mark.parametrize("is_quiet", [False, True], ids=["written", "quiet"])
async def test_watches_end_with_their_token(region, dwcp, tmp_path, is_quiet):
    async with contextlib.AsyncExitStack() as stack:
        watches = await open_watches(stack, region)
        (tmp_path / "read").write_text(NEW)
        if not is_quiet:
            await put_all(dwcp)

        async with asyncio.timeout(21):
            texts = [await watch.text() for watch in watches]

    for text in texts:
        assert "vm-" not in text
        assert text.count('"error"') == 1
        assert json.loads(text.splitlines()[-1])["error"]["reason"] == "Unauthorized"


async def test_watches_go_on_while_their_token_is_valid(region, tmp_path):
    async with contextlib.AsyncExitStack() as stack:
        watches = await open_watches(stack, region)
        (tmp_path / "read").write_text(f"{READ}\n")
        (tmp_path / "write").write_text(NEW)
        await asyncio.sleep(30)
        async with region.client(write_token=NEW) as writer:
            await put_all(writer)

        for watch in watches:
            missing = set(ENTITIES)
            while missing:
                line = json.loads((await watch.content.readline()).strip() or "{}")
                assert "error" not in line
                missing.discard(line.get("entity"))


async def test_long_polls_show_nothing_that_is_written_later(region, dwcp, tmp_path):
    key = await dwcp.keys.put("jobs/next", 1)
    await dwcp.append_log("raft", [(1, 1, b"first")])
    paths = [f"/kv/jobs/next?changed_from={key.version}&wait_s=20", "/logs/raft?from=2&wait_s=20"]
    polls = asyncio.gather(
        *(region.node.request("GET", path, headers=bearer(READ)) for path in paths)
    )
    await asyncio.sleep(1)
    (tmp_path / "read").write_text(NEW)
    await dwcp.keys.put("jobs/next", 2)
    await dwcp.append_log("raft", [(1, 2, b"second")])

    assert [status for status, _ in await polls] == [401, 401]


async def test_a_client_that_has_the_new_token_follows_a_log_on(dwcp, tmp_path):
    await dwcp.append_log("raft", [(1, 1, b"first")])
    async with contextlib.aclosing(dwcp.follow_log("raft", 2)) as entries:
        waiting = asyncio.ensure_future(anext(entries))
        await asyncio.sleep(1)
        (tmp_path / "read").write_text(NEW)
        dwcp._follower_nodes.read_token = NEW  # as when a command's saved context changes
        await dwcp.append_log("raft", [(1, 2, b"second")])

        assert (await asyncio.wait_for(waiting, 30)).data == b"second"


async def test_the_client_raises_instead_of_following_for_ever(dwcp, tmp_path):
    await dwcp.append_log("raft", [(1, 1, b"first")])

    async def refusal_of(events):
        with pytest.raises(DwcpError) as raised:
            async for _ in events:
                pass
        return raised.value.reason

    followers = [dwcp.watch(), dwcp.watch(start="now"), dwcp.follow(), dwcp.follow_log("raft")]
    reasons = asyncio.gather(*map(refusal_of, followers))
    await asyncio.sleep(5)
    (tmp_path / "read").write_text(NEW)

    assert await asyncio.wait_for(reasons, 60) == ["Unauthorized"] * len(followers)
