"""Clusters in virtual time, and processes that run MirrorMaker's files between them."""

import asyncio
import contextlib
import functools
import inspect
import itertools
import json
import tempfile
from collections import ChainMap
from dataclasses import replace
from pathlib import Path

from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from dwcp.config.region import parse_config
from dwcp.mirrormaker.translation import translate
from streams import topics
from streams.audit import read_acts
from streams.mirror.io.direct import DirectSource
from streams.mirror.io.mirror import Mirror
from streams.mirror.io.timing import wall_ms
from streams.mirror.status import joined_rows
from streams.ownership import assignment
from tests.harness.simulated.mirror import SLOTS, _records
from tests.harness.virtual_time import run
from tests.harness.waiting import pause_s

IDENTITY = "replication.policy.class = org.apache.kafka.connect.mirror.IdentityReplicationPolicy\n"
SETTLED_S = 30


class Cluster(MemoryCluster):
    """One that a process can use as its target; `own` are its users' topics."""

    def __init__(self, *own, partitions=1):
        super().__init__(wall_ms)
        for spec in topics.topic_specs(topics.TopicSettings(SLOTS)):
            self.create(spec)
        for name in own:
            self.create(TopicSpec(name, partitions))

    def write(self, topic, words, partition=0):
        for word in words.split():
            self.append(topic, partition, NewRecord(b"k", word.encode(), (), wall_ms()))
        self.appended.set()

    def values(self, topic, partition=0):
        return " ".join(record.value.decode() for record in _records(self, topic, partition))

    def user_topics(self):
        return {name for name in self.topics() if not topics.is_own(name)}

    async def audited(self, act="mirror change"):
        acts = await read_acts(MemoryLog(self))
        return [change for entry in acts if entry["act"] == act for change in entry["content"]]


class Processes:
    """Starts and stops what `dwcp mirror run` runs, and plays their consumer group."""

    def __init__(self):
        self._tasks = {}
        self._numbers = itertools.count()

    def start(self, source, target, lines="", aliases=("A", "B")):
        """Run a file with the flow from `source` to `target`; later `lines` override the rest."""
        with tempfile.TemporaryDirectory() as folder:
            path = Path(folder, "mm2.properties")
            path.write_text(
                "clusters = {0}, {1}\n{0}->{1}.enabled = true\n{0}.bootstrap.servers = s:1\n"
                "{1}.bootstrap.servers = t:1\nemit.heartbeats.enabled = false\n"
                "emit.checkpoints.enabled = false\n".format(*aliases)
                + lines
            )
            (content,) = translate(path).configs.values()
        config = parse_config(content)
        settings = config.mirror.settings(config.region, ChainMap(config.mirror.sources), SLOTS)
        settings = replace(settings, node=f"node-{next(self._numbers)}", group_id=config.group.id)
        mirror = Mirror(settings, MemoryLog(target), config.mirror.rules(config.region))
        (region,) = config.mirror.sources
        direct = DirectSource(mirror, region, MemoryLog(source), f"{config.region}.")
        self._tasks[mirror] = [asyncio.ensure_future(each.run()) for each in (mirror, direct)]
        return mirror

    def rebalance(self, *mirrors, old=()):
        """Assign shares as the group's leader does; those in `old` announce no label."""
        members = {
            f"id-{id(mirror)}": assignment.Member(
                mirror._settings.node,
                "",
                frozenset(),
                assignment.CAPABILITIES,
                assignment.ROLES | (set() if mirror in old else {str(mirror.label)}),
            )
            for mirror in mirrors
        }
        state = assignment.assign_state(members, SLOTS)
        for mirror, (id_, own) in zip(
            mirrors, assignment.assign(members, SLOTS).items(), strict=True
        ):
            decoded = assignment.decode_assignment(
                assignment.encode_owners(members, state, own), state[id_]
            )
            mirror.assign(decoded._replace(colleagues=()) if mirror in old else decoded)

    async def stop(self, *mirrors):
        for mirror in mirrors or [*self._tasks]:
            for task in self._tasks.pop(mirror):
                task.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await task

    async def rows(self, mirror, *others):
        """Wait until all has settled, and return what `GET /mirror` of one process shows."""
        await pause_s(SETTLED_S)
        rows = joined_rows([each.to_json() for each in (mirror, *others)], mirror.expected_rows())
        return {row["topic"]: row for row in json.loads(json.dumps(rows))}

    async def states(self, *mirrors):
        rows = await self.rows(*mirrors)
        return {topic: row["cause"] or row["state"] for topic, row in rows.items()}


def with_processes(test):
    """Run a coroutine test in virtual time, with `Processes` as its first argument."""

    async def whole(arguments):
        processes = Processes()
        try:
            await test(processes, **arguments)
        finally:
            await processes.stop()

    def in_virtual_time(**arguments):
        run(whole(arguments))

    in_virtual_time.__signature__ = inspect.signature(functools.partial(test, None))
    return in_virtual_time
