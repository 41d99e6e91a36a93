"""The offset sync works on the groups that change, and the nodes of a region share the polling."""

from collections import Counter

from connectors.memory import MemoryGroups, MemoryWriter
from streams.mirror.groups import Home
from streams.ownership.assignment import Assignment, Share
from tests.simulation.mirror_pair import COPY, SOURCE, STATUS_S, with_pair
from tests.support.waiting import pause_s

NAMES = [f"g{number}" for number in range(200)]
ROUNDS_S = 4  # one round at each end


async def synced(pair, *other_nodes):
    for node in (pair.source, pair.target, *other_nodes):
        node.homes.learn(Home("g*", "east"))
    commit(pair, 1)
    await pair.mirror("a b c")
    assert offsets(pair) == {1: len(NAMES)}


def commit(pair, offset):
    pair.east.group_offsets |= {name: {SOURCE: offset} for name in NAMES}


def offsets(pair):
    return Counter(committed[COPY] for committed in pair.west.group_offsets.values())


def states(pair):
    return {row["state"]: row["groups"] for row in pair.target.group_sync.state_counts()}


async def reads_per_group_and_round(monkeypatch, cluster):
    reads, commits = Counter(), MemoryGroups.commits

    async def counted(self, group):
        reads[self._cluster] += 1
        return await commits(self, group)

    monkeypatch.setattr(MemoryGroups, "commits", counted)
    await pause_s(15)
    return reads[cluster] / len(NAMES) / 10


@with_pair
async def test_unchanged_groups_are_rechecked_in_turns_and_changes_at_once(pair, monkeypatch):
    await synced(pair)
    assert await reads_per_group_and_round(monkeypatch, pair.west) < 0.2

    commit(pair, 2)
    del pair.east.group_offsets["g0"]
    await pause_s(ROUNDS_S)
    assert (offsets(pair), states(pair)) == ({1: 1, 2: 199}, {"synced": 199})

    pair.west.group_offsets |= {name: {COPY: 3} for name in NAMES}
    assert (await pair.target.groups("g7"))[0]["partitions"][0]["skipped"] == 1
    await pause_s(STATUS_S)
    assert states(pair) == {"failed": 199}


@with_pair
async def test_nodes_share_the_polling_and_stand_in_for_an_unlinked_one(pair, monkeypatch):
    second = pair.start("east")
    for number, node in enumerate((pair.source, second)):
        node.assign(Assignment(frozenset({number}), Share(number, 2, "generation")))
    pair.link(second, pair.target)
    await synced(pair, second)
    assert await reads_per_group_and_round(monkeypatch, pair.east) < 1.3

    await pair.stop(second, pair.target)
    commit(pair, 2)
    await pause_s(ROUNDS_S)
    assert (offsets(pair), states(pair)) == ({2: 200}, {"synced": 200})


@with_pair
async def test_groups_are_synced_while_a_backlog_fills_every_transaction(pair, monkeypatch):
    append_all = MemoryWriter.append_all

    async def slow(writer, appends):
        await pause_s(1)
        return await append_all(writer, appends)

    await synced(pair)
    monkeypatch.setattr(MemoryWriter, "append_all", slow)
    pair.west.batches_per_transaction = 1
    for _ in range(30):
        pair.write("more")
        await pause_s(0.1)

    commit(pair, 2)
    await pause_s(ROUNDS_S)

    assert pair.row()["lag_records"] > 0
    assert offsets(pair) == {2: len(NAMES)}
