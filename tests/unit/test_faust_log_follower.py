"""An agent's state ends as the log's, wherever its workers are killed and its commits lag."""

import random
from types import SimpleNamespace

import pytest

from connectors.log import RecordRange
from dwcp.faust import service_logs
from dwcp.faust.service_logs import LogFollower, snapshot_chunks
from schemas.errors import LogError, UnknownSchemaError
from streams.service_logs.epochs import Epoch
from streams.service_logs.records import Fence
from tests.harness.log_topics import UNKNOWN_RECORD, LogTopic, random_step, update


class Group:
    """Stands for Kafka and for Faust's consumer."""

    def __init__(self, topics):
        self.topics = {f"{topic.region}.dwcp.wal.r": topic for topic in topics}
        self.identities = dict.fromkeys(self.topics)
        self.committed = dict.fromkeys(self.topics, 0)
        self.state = {}
        self.changes = []
        self.failures = []
        self._generation = 0
        self.restart()

    def restart(self):
        self._follower = LogFollower(self, self, set(self.topics), 1 << 20)
        self.rebalance()

    def rebalance(self):
        self._generation += 1
        self._handled = dict(self.committed)

    def commit(self):
        self.committed = dict(self._handled)

    def fail_once(self):
        self.failures.append(LogError("no broker"))

    async def deliver(self, name, count=None):
        topic = self.topics[name]
        first = max(self._handled[name], topic.start_offset)
        for offset in range(first, len(topic.values))[:count]:
            message = SimpleNamespace(topic=name, offset=offset, value=topic.values[offset])
            message.generation_id = self._generation
            async for accepted in self._follower.changes(message):
                update(self.state, accepted, accepted.snapshot and await self.load(accepted))
                self.changes.append(accepted)
            self._handled[name] = offset + 1

    async def load(self, accepted):
        return [chunk async for chunk in snapshot_chunks(self, accepted.snapshot)]

    def handled_offsets(self, _):
        return dict(self._handled)

    async def start_offsets(self, name):
        if self.failures:
            raise self.failures.pop()
        return {0: self.topics[name].start_offset}

    async def end_offsets(self, name):
        return {0: len(self.topics[name].values)}

    async def tail(self, name, positions):
        values = self.topics[name].values
        records = [SimpleNamespace(offset=at, value=value) for at, value in enumerate(values)]
        yield [RecordRange(0, positions[0], len(values), records[positions[0] :])]


@pytest.fixture
def east():
    topic = LogTopic("east")
    topic.opt_in()
    topic.append(1, 2)
    return topic


@pytest.mark.parametrize("seed", range(20))
async def test_no_stranded_entry_outlasts_restarts(east, seed, monkeypatch):
    monkeypatch.setattr(service_logs, "CHECK_S", 0)
    chance = random.Random(seed)
    topics = [east, LogTopic("west"), LogTopic("south")]
    group = Group(topics)
    for _ in range(chance.randint(3, 50)):
        origin = random_step(topics, chance)
        await group.deliver(chance.choice([*group.topics]), chance.choice([1, 5, 50]))
        if chance.random() < 0.4:
            chance.choice([group.commit, group.restart, group.rebalance, group.fail_once])()

    for name in chance.sample([*group.topics], 3):
        await group.deliver(name)
    assert group.state == origin.state


@pytest.mark.parametrize("is_committed", [True, False])
async def test_a_takeover_starts_over_only_if_the_old_tail_is_not_committed(east, is_committed):
    west = LogTopic("west")
    west.take_over(east)
    group = Group([east, west])
    await group.deliver("east.dwcp.wal.r")
    group.commit()
    east.append(3)
    await group.deliver("east.dwcp.wal.r")
    if is_committed:
        group.commit()
    group.restart()

    await group.deliver("west.dwcp.wal.r")

    assert group.state == west.state
    assert group.changes[-1].starts_over != is_committed


async def test_an_agent_that_lacks_the_next_topic_is_told(east, caplog):
    east.store(Fence(Epoch(2, "west")))
    await Group([east]).deliver("east.dwcp.wal.r")
    assert [record.levelname for record in caplog.records] == ["WARNING", "ERROR"]


@pytest.mark.parametrize("heir", ["east", "west"])
async def test_an_agent_passes_an_unknown_schema_only_after_a_takeover(east, heir):
    topics = {"east": east, "west": LogTopic("west")}
    group = Group(topics.values())
    east.values.append(UNKNOWN_RECORD)
    with pytest.raises(UnknownSchemaError):
        await group.deliver("east.dwcp.wal.r")
    topics[heir].take_over(east)

    for index in (3, 4):
        topics[heir].append(index)
        group.commit()
        group.restart()
        for name in group.topics:
            await group.deliver(name)
        assert group.state == topics[heir].state
