"""Each step of a cutover has a way out that needs only its source region, in virtual time."""

from unittest.mock import AsyncMock

import pytest
from click.testing import CliRunner

from dwcp.cli.mirror import planned_move
from schemas.errors import ConfigError, NodeError
from tests.harness.acls import acls
from tests.harness.simulated.lost_region import Loss
from tests.harness.simulated.planned_move import KilledError
from tests.harness.waiting import pause_s

WRITER = acls("shop WRITE topic t")
FENCE = acls("deny shop WRITE topic t")


@pytest.fixture(params=["linked", "direct"])
async def protected(mirrors, request):
    loss = Loss(mirrors, is_direct=request.param == "direct")
    for region in ("east", "west"):
        await loss.add_acls(region, WRITER)
    await loss.begin("a", billing=1)
    return loss


@pytest.fixture
async def loss(protected):
    await protected.lose("S", "b", read_in_west=["billing"])
    return protected


async def killed_after(loss, route, **fields):
    post = loss.post

    async def post_and_die(region, path, body=None):
        answer = await post(region, path, body)
        is_change = "dry_run" not in path and body.get("action") != "begin"
        if is_change and f"{region}{path}".startswith(route):
            loss.post = post
            raise KilledError
        return answer

    loss.post = post_and_die
    with pytest.raises(KilledError):
        await loss.come_back(stranded="replay", **fields)


@pytest.mark.parametrize(
    "route", ["east/mirror/reverse", "west/mirror/reconcile", "east/mirror/failover"]
)
async def test_until_the_handover_the_survivor_aborts_alone(loss, route):
    await killed_after(loss, route)
    async with loss.outage():
        await loss.command().abort(is_dry_run=False)
        assert FENCE.isdisjoint(await loss.acls("west"))
        loss.write("west", "c")
        loss.catch_up("west", "billing")
    await pause_s(15)
    assert loss.regions.source.homes.region_of("billing") == "west"

    assert (await loss.come_back()).ok

    assert sorted(loss.read("west").split()) == ["S", "a", "b", "c"]
    assert "c" not in loss.read("east", "billing")
    assert await loss.verdict() == "ready"


@pytest.mark.parametrize("route", ["east/mirror/promote", "west/mirror/reverse"])
async def test_after_the_handover_it_is_a_new_loss(loss, route):
    await killed_after(loss, route)
    async with loss.outage():
        loss.write("east", "T")
        with pytest.raises(NodeError, match=r"promote '\*' --from east --to west --force"):
            await loss.command().abort(is_dry_run=False)
        assert await loss.acls("west") >= FENCE
        await loss.fail_over()
        assert FENCE.isdisjoint(await loss.acls("west"))
        loss.write("west", "c")
        loss.catch_up("west", "billing")

    assert (await loss.come_back(stranded="replay")).ok

    assert loss.read("west") == "a b S c T"
    assert loss.read("east") == "a S b S T c T"
    assert loss.read("east", "billing") == "T"
    assert await loss.verdict() == "ready"


async def test_a_planned_cutover_is_taken_back_in_the_same_way(protected):
    loss = protected
    await loss.restart()
    await killed_after(loss, "west/mirror/promote", to="west")
    loss.write("west", "T")

    await loss.post("east", "/mirror/promote", {"from": "west", "topic": "*", "force": True})

    assert FENCE.isdisjoint(await loss.acls("east"))
    loss.write("east", "b")
    await pause_s(15)
    assert (await loss.come_back(to="west")).ok
    assert loss.read("east") == "a b T"
    assert loss.read("west", "billing") == "b T"


async def test_a_running_command_loses_against_an_abort_that_its_target_missed(loss):
    loss.regions.west.groups_with_members.add("billing")

    async def come_back():
        with pytest.raises(NodeError, match="aborted"):
            await loss.come_back(120, stranded="replay")

    running = loss.regions.run(come_back())
    await pause_s(30)
    await loss.post("west", "/mirror/handover", {"target": "east", "topic": "*", "action": "abort"})
    loss.regions.west.groups_with_members.clear()
    await running

    assert FENCE.isdisjoint(await loss.acls("west"))
    assert loss.regions.source.rules.source_of("t") == "west"
    assert loss.read("west") == "a b"


async def test_the_returning_region_is_fenced_first_and_until_its_promotion(loss):
    assert (await loss.planned()).report.target_fence[0]["principal"] == "User:shop"
    assert FENCE.isdisjoint(await loss.acls("east"))
    await killed_after(loss, "east/mirror/cutover")
    assert await loss.acls("east") >= FENCE

    assert (await loss.come_back()).ok
    assert await loss.acls("east") == WRITER


def test_an_abort_needs_no_address_of_the_target(monkeypatch):
    def unknown(region, _url):
        raise ConfigError("region", region, "known are west")

    answer = {"attempt": 1, "topics": ["t"], "groups": []}
    monkeypatch.setattr(planned_move, "region_url", unknown)
    monkeypatch.setattr(planned_move, "named_url", lambda region: region)
    monkeypatch.setattr(planned_move, "post_json", AsyncMock(return_value=answer))

    done = CliRunner().invoke(planned_move.cutover, ["*", "--from=west", "--to=east", "--abort"])

    assert done.exit_code == 0
    assert "restart the clients in west" in done.output
