"""Status rests on recent evidence, and a task outlives its upstreams. In virtual time."""

import asyncio

import pytest

from connectors.log import TopicSpec
from connectors.memory import MemoryLog, MemoryWriter
from connectors.memory.reader import MemoryBatchReader
from connectors.regions import claim_region
from schemas.errors import LogUnavailableError
from streams.mirror.model.copy_status import joined_rows
from streams.mirror.routes.fallback import copy_from_kafka, publish_switch, take_from_kafka
from streams.mirror.rules.rule import Rule
from streams.mirror.target.upstream import Upstream
from tests.harness.simulated.mirror_clusters import COPY, SOURCE
from tests.harness.waiting import pause_s

EIGHT = [("t", number) for number in range(8)]


async def hang(*_):
    await pause_s(60)
    raise LogUnavailableError("no answer")


def region_row(*nodes):
    (row,) = joined_rows([node.to_json() for node in nodes], nodes[0].status.expected_rows())
    return row


async def test_a_new_copy_is_starting_with_unknown_lag_until_it_was_compared(pair):
    pair.write("a")
    await pause_s(1)
    await pair.target.rule_store.save([Rule("east", "t")])
    seen = []
    for _ in range(300):
        row = region_row(pair.target)
        seen.append((row["state"], row["lag_records"], row["lag_s"]))
        await pause_s(0.01)
    assert [*dict.fromkeys(seen)] == [("starting", None, None), ("up", 0, 0)]


async def test_an_open_transaction_at_the_source_counts_as_lag_and_is_named(pair):
    await pair.mirror("a")
    pair.east.open_transactions[SOURCE] = 1
    pair.write("b c")
    assert await pair.verdict() == ("waiting", "OpenTransaction")
    assert (pair.row()["lag_records"], pair.row(node=pair.source)["lag_records"]) == (2, 2)
    pair.east.open_transactions.clear()
    assert (await pair.verdict(), pair.copied()) == (("up", ""), "a b c")


async def test_an_open_transaction_that_hides_the_copy_is_named(pair):
    await pair.mirror("a")
    pair.west.open_transactions[COPY] = 1
    pair.write("b")
    assert await pair.verdict() == ("waiting", "OpenTransaction")


@pytest.mark.parametrize(("place", "lag"), [(SOURCE, None), (COPY, 0)])
async def test_an_idle_partition_without_a_leader_is_waiting(pair, place, lag):
    await pair.mirror("a")
    cluster = pair.east if place == SOURCE else pair.west
    cluster.leaderless.add(place)
    assert await pair.verdict() == ("waiting", "NoLeader")
    assert (pair.row()["lag_records"], pair.row(node=pair.source)["lag_records"]) == (lag, lag)
    cluster.leaderless.clear()
    assert await pair.verdict() == ("up", "")


@pytest.mark.parametrize(
    ("stall", "cause"),
    [
        ((MemoryBatchReader, "_read", lambda *_: None), "NotChecked"),
        ((Upstream, "on_unit", lambda *_: None), "NoProgress"),
        ((MemoryWriter, "append_all", hang), "NoProgress"),
        ((MemoryLog, "partition_offsets", hang), "NotChecked"),
    ],
    ids=["fetch", "link", "commit", "check"],
)
async def test_a_stall_without_any_error_is_waiting(pair, stall, cause, monkeypatch):
    await pair.mirror("a")
    monkeypatch.setattr(*stall)
    pair.write("b")
    assert await pair.verdict() == ("waiting", cause)


async def test_without_a_link_only_the_source_knows_the_lag(pair):
    await pair.mirror("a")
    await pair.stop(pair.source, pair.target)
    pair.write("b c")
    assert await pair.verdict() == ("down", "NoLink")
    assert (pair.row()["lag_records"], pair.row()["lag_s"]) == (None, None)
    assert pair.row(node=pair.source)["lag_records"] == 2


@pytest.mark.parametrize("is_linked", [True, False])
async def test_a_removed_rule_leaves_no_row_at_either_end(pair, is_linked):
    await pair.mirror("a")
    if not is_linked:
        await pair.stop(pair.source, pair.target)
    await pair.target.rule_store.remove("east", "t")
    assert pair.row() is None
    if not is_linked:
        pair.link(pair.source, pair.target)
    await pair.settled()
    assert (pair.target.to_json(), pair.source.to_json(), pair.source.status.expected_rows()) == (
        [],
        [],
        [],
    )


@pytest.mark.parametrize(
    ("pattern", "text"),
    [
        ("missing", "no such topic"),
        (".*", "did you mean '*'?"),
        ("*.t", "like mirror topics: west.t"),
    ],
)
async def test_a_rule_that_matches_nothing_says_so(pair, pattern, text):
    pair.east.create(TopicSpec("west.t", 1))
    await pair.mirror("", pattern)
    row = pair.row(pattern)
    assert (row["state"], row["cause"], row["lag_s"]) == ("waiting", "NoMatchingTopic", None)
    assert text in row["reason"]


async def test_a_topic_with_two_underscores_is_copied_only_by_name(pair):
    pair.east.create(TopicSpec("__x", 1))
    await pair.mirror("", "*")
    assert pair.row("__x") is None
    await pair.mirror("", "__x")
    assert pair.row("__x")["state"] == "up"


async def test_source_nodes_share_the_work_and_stand_in_for_each_other(pair):
    pair.east.grow("t", 8)
    stateless = pair.start("east")
    stateless.hold(frozenset())
    pair.link(stateless, pair.target)
    await pair.mirror("")
    shares = [len(pair.row(node=node)["partitions"]) for node in (pair.source, stateless)]
    assert (sum(shares), region_row(pair.source, stateless)["state"]) == (8, "up")

    await pair.stop(pair.source, pair.target)
    for place in EIGHT:
        pair.write("a", to=place)
    assert (await pair.settled())["state"] == region_row(pair.source, stateless)["state"] == "up"
    assert [pair.copied(("east.t", number)) for _, number in EIGHT] == ["a"] * 8


async def test_a_node_reports_only_its_partitions_and_unowned_ones_are_down(pair):
    pair.east.grow("t", 4)
    await pair.mirror("a")
    pair.target.hold(frozenset({0, 1}))
    assert [*(await pair.settled())["partitions"]] == ["0", "1", "3"]
    for row in (region_row(pair.target), region_row(pair.source)):
        assert [entry["state"] for entry in row["partitions"].values()] == [
            "up",
            "up",
            "down",
            "up",
        ]
        assert row["cause"] == "NoNode"


async def test_link_and_fallback_may_overlap(pair):
    await pair.mirror("a")
    fallback = asyncio.ensure_future(take_from_kafka(pair.target, "east", MemoryLog(pair.east)))
    await pair.mirror("b")
    await pair.stop(pair.source, pair.target)
    assert ((await pair.mirror("c"))["state"], pair.copied()) == ("up", "a b c")
    pair.link(pair.source, pair.target)
    pair.write("d")
    assert (await pair.verdict(), pair.copied()) == (("up", ""), "a b c d")
    fallback.cancel()
    await asyncio.wait([fallback])


async def test_the_fallback_heeds_the_switch_that_the_source_publishes(pair):
    await pair.stop(pair.source)
    east, switch = MemoryLog(pair.east), [False]
    await claim_region(east, "east")
    jobs = asyncio.gather(
        publish_switch(east, lambda: switch[-1]),
        copy_from_kafka(pair.target, "east", east, 1, lambda: True),
    )
    assert (await pair.mirror("a"))["state"] == "down"
    for is_enabled, word, state in ((True, "b", "up"), (False, "c", "down")):
        switch.append(is_enabled)
        await pair.settled()
        assert ((await pair.mirror(word))["state"], pair.copied()) == (state, "a b")
    jobs.cancel()
    await asyncio.gather(jobs, return_exceptions=True)
