"""`dwcp.log`: refused where it could lose something, readable where it was copied."""

import time

import pytest

from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from schemas.consensus_errors import LogGapError
from schemas.errors import TopicMismatchError
from streams.consensus.group import Entry, Group
from streams.consensus.io.topic import TopicLog, prepare_topics, replay_all
from streams.consensus.machine import Command
from streams.topics import LOG, LOG_SNAPSHOTS, log_specs


@pytest.fixture
def log() -> MemoryLog:
    return MemoryLog(MemoryCluster(lambda: time.time_ns() // 1_000_000))


def entry(index: int, value: str) -> Entry:
    return Entry(1, index, "eu-1/a", "", 10, (Command("put", f"jobs/{index}", value),))


@pytest.mark.parametrize(
    ("name", "value"),
    [("min.insync.replicas", "1"), ("unclean.leader.election.enable", "true")],
)
async def test_a_log_that_could_lose_something_is_refused(
    log: MemoryLog, name: str, value: str
) -> None:
    spec = log_specs(1, 3)[0]
    weaker = TopicSpec(LOG, 1, 3, {**spec.settings, name: value})
    await log.create_topics([weaker])

    with pytest.raises(TopicMismatchError, match=name):
        await prepare_topics(log, 1, 3)


async def test_too_few_copies_are_refused(log: MemoryLog) -> None:
    await prepare_topics(log, 1, 1)

    with pytest.raises(TopicMismatchError, match="1 copies"):
        await prepare_topics(log, 1, 3)


async def test_the_keys_of_another_region_are_read_from_the_copy_of_its_log(log: MemoryLog) -> None:
    """The copy has other offsets, may begin later, and may have entries twice."""
    source, copy = "eu-west", f"eu-west.{LOG}"
    await log.create_topics([TopicSpec(copy, 2), TopicSpec(f"eu-west.{LOG_SNAPSHOTS}", 2)])
    entries = [entry(index, str(index)) for index in range(1, 6)]
    for one in (*entries[2:4], *entries[2:]):
        await log.append(copy, 1, [NewRecord(None, one.to_bytes())])

    with pytest.raises(LogGapError):
        await replay_all(log, source)

    group = Group()
    for one in entries[:3]:
        group.follow(one)
    await TopicLog(log, 1, source).save_snapshot(group.to_snapshot(1_000), 1_000)
    first, second = await replay_all(log, source)

    assert first.index == 0
    assert (second.term, second.index) == (1, 5)
    assert {k: item.value for k, item in second.machine.items.items()} == {
        f"jobs/{index}": str(index) for index in range(1, 6)
    }
