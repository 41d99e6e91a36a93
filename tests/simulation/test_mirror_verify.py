"""`dwcp mirror verify` compares all that was copied, whatever happened meanwhile.

In virtual time: the command and the product's loops, logs in memory.
"""

import asyncio
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import pytest

from connectors.log import NewRecord
from dwcp.cli import mirror_verify
from dwcp.client.http import NodeAccess
from schemas.errors import InvalidChangeError
from streams.mirror.offsets import OffsetMap
from streams.mirror.rules import Rule
from streams.mirror.slot_contents import SlotContents
from tests.harness.waiting import pause_s
from tests.simulation.test_mirror_trouble import ORDERS, Copying, simulated


@pytest.fixture(autouse=True)
def _no_http(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the command ask mirrors, not URLs."""

    async def get_json(mirror: Any, path: str, _access: object) -> dict[str, Any]:
        query = dict(parse_qsl(urlsplit(path).query))
        if path.startswith("/mirror/ranges"):
            return await mirror.verification_plan(query["from"], query["topic"])
        offsets = (int(query["from_offset"]), int(query["to_offset"]))
        place = (query["topic"], int(query["partition"]))
        without_ids = query.get("schema_ids") == "without"
        return {"sum": await mirror.checksum(*place, offsets, without_ids=without_ids)}

    monkeypatch.setattr(mirror_verify, "get_json", get_json)


async def verified(copying: Copying, topic: str = "orders", source: str = "east") -> dict[str, Any]:
    """Do as `dwcp mirror verify`."""
    mirrors: Any = (copying.source, copying.target)
    return await mirror_verify._verify(topic, source, mirrors, NodeAccess())


def test_patterns_are_expanded_and_unknown_topics_refused() -> None:
    async def test(copying: Copying) -> None:
        copying.write("a", "b")
        copying.write("c", to=("payments", 1))
        await copying.link(2)
        assert (await verified(copying))["records"] == 2
        assert {row["to_offset"] for row in await copying.target.ranges("east", "orders")} == {0, 2}
        for source, topic in (("eats", "orders"), ("east", "order"), ("east", "*")):
            with pytest.raises(InvalidChangeError, match="no such mirror"):
                await verified(copying, topic, source)
        await copying.target.change("east", "*", Rule("east", "*"))
        await copying.link(2)
        assert (await verified(copying, "*"))["records"] == 3

    simulated(test)


@pytest.mark.parametrize("at", ["earliest", "latest"])
def test_what_a_topic_held_before_it_was_made_anew_is_no_difference(at: str) -> None:
    async def test(copying: Copying) -> None:
        copying.write("a")
        copying.write("b", to=("orders", 1))
        await copying.link(2)
        copying.world.east.recreate("orders")
        copying.write("c")  # the other partition stays empty
        await copying.link(2)
        await copying.resume(at)
        await copying.link(2)
        assert (await verified(copying))["different"] == []
        map_ = copying.target._slots.get("east", 1).map(("orders", 1))
        assert map_.to_target(0) > 0  # a consumer group does not read the old records
        copying.write("d", to=("orders", 1))
        await copying.link(2)
        found = await verified(copying)
        assert (found["records"], found["different"]) == (2 if at == "earliest" else 1, [])

    simulated(test)


def test_after_a_kill_it_is_known_where_records_stand_though_none_came_since() -> None:
    async def test(copying: Copying) -> None:
        for texts, quiet_s in (("a", 3), ("bc", 15)):
            copying.write(*texts)
            await copying.link(quiet_s)
            await copying.restart()
            await copying.link(2)
            assert (await verified(copying))["records"] == len(copying.copied())
        map_ = copying.target._slots.get("east", 0).map(ORDERS)
        end = copying.world.west.offsets("east.orders")[0][1]
        assert map_.to_target(3) == end - 1  # a consumer group that has read all stays there

    simulated(test)


def test_records_of_others_at_the_end_of_a_copy_are_a_difference() -> None:
    async def test(copying: Copying) -> None:
        copying.write("a")
        await copying.link(2)
        copying.world.west.append("east.orders", 0, NewRecord(b"k", b"somebody else's"))
        (found,) = (await verified(copying))["different"]
        assert (found["partition"], found["source"][0], found["copy"][0]) == (0, 1, 2)

    simulated(test)


async def kill_after_next_commit(copying: Copying, monkeypatch: pytest.MonkeyPatch) -> None:
    """Restart the target with no transaction after the next one that has records."""
    with monkeypatch.context() as patch:
        patch.setattr(SlotContents, "due_maps", lambda *_: [])
        await copying.link(2)
        await copying.restart()


@pytest.mark.parametrize("later", ["", "c"])
def test_a_kill_after_the_first_transaction_hides_no_record(later, monkeypatch):
    async def test(copying):
        copying.write("a", "b")
        await kill_after_next_commit(copying, monkeypatch)
        copying.write(*later)
        await copying.link(2)
        result = await verified(copying)
        assert (result["records"], result["not_compared"]) == (2 + len(later), [])

    simulated(test)


def test_a_kill_after_a_resume_does_not_revive_the_map_of_a_recreated_topic(monkeypatch):
    async def test(copying):
        copying.write("a", "b")
        await copying.link(2)
        copying.world.east.recreate("orders")
        copying.write("c")
        await copying.link(2)
        await copying.resume("earliest")
        await kill_after_next_commit(copying, monkeypatch)
        await copying.link(2)
        result = await verified(copying)
        assert (result["records"], result["different"]) == (1, [])

    simulated(test)


@pytest.mark.parametrize("later", ["", "c"])
def test_offsets_whose_map_an_older_release_lost_are_named(later):
    async def test(copying):
        copying.write("a", "b")
        await copying.link(2)
        copying.target._slots.get("east", 0).contents.maps[ORDERS] = OffsetMap()
        copying.write(*later)
        await copying.link(2)
        result = await verified(copying)
        assert result["records"] == len(later)
        line = "orders/0: offsets before 2 were not compared (no-offset-map)"
        assert line in mirror_verify._lines(result)

    simulated(test)


def test_a_position_of_an_older_release_is_compared_to_its_end_on_a_busy_node():
    async def test(copying):
        for texts in ("a", "bc"):
            copying.write(*texts)
            await copying.link(3)
        await copying.restart()
        await copying.link(2)
        slot = copying.target._slots.get("east", 0)
        slot.positions[ORDERS] = slot.positions[ORDERS]._replace(target_end=None)
        slot.transaction = asyncio.ensure_future(pause_s(1))

        ranges = await slot.ranges(ORDERS, "east.orders", 16)

        end = copying.world.west.offsets("east.orders")[0][1]
        assert ranges[-1][1::2] == (3, end)

    simulated(test)
