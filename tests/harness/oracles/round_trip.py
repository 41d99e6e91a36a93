"""Random round trips: east is lost, the applications run in west, and one command brings them back.

The oracle knows only what applications see: records, tables, group positions and permissions. The
same sequences run on `lost_region.Flows` in memory, and on real Kafka.
"""

import asyncio
import itertools
import json
import random
import tempfile
from collections import Counter
from functools import partial
from pathlib import Path

from dwcp.client.cutover import Cutover
from tests.harness.acls import acls
from tests.harness.oracles.mirror import require
from tests.harness.simulated.planned_move import KilledError
from tests.harness.waiting import pause_s

PARTITIONS = range(2)
PATIENCE_S = 150
KEPT = {"retention.ms": "-1"}
COMPACTED = {"cleanup.policy": "compact", "segment.ms": "5000", "min.cleanable.dirty.ratio": "0.01"}


class RoundTrip:
    """One application, with a topic of events and a table, whose names begin with `name`."""

    def __init__(self, world, name, seed):
        self.world, self.name, self.random = world, name, random.Random(seed)
        self.events, self.table, self.pattern = f"{name}.events", f"{name}.table", f"{name}.*"
        self.region = "east"  # where it runs
        self.outcomes = Counter()
        self.seen = {}  # by group: the events that it has processed
        self.skipped = set()  # stranded events that the operator has given up
        self.permissions = acls(
            f"{name} WRITE topic {self.events}", f"{name} WRITE topic {self.table}"
        )
        self._numbers = itertools.count()
        self._requests_left = None  # until the running command is killed

    async def run(self, trips=2):
        world = self.world
        world.kafka["east"].create(self.events, len(PARTITIONS), KEPT)
        world.kafka["east"].create(self.table, len(PARTITIONS), COMPACTED)
        for region in ("east", "west"):
            await world.add_acls(region, self.permissions)
        await world.protect(self.pattern, self.pattern)
        await self._new_group()
        protection = await self._protection()
        for _ in range(trips):
            await self._work()
            await self._until_ready()
            await self._round_trip()
            require(await self._protection() == protection, "the rules have changed")
            await self._new_group()
        await self._work()
        await self._until_ready()
        return self.outcomes

    async def _work(self, most=8):
        for _ in range(self.random.randint(0, most)):
            self.random.choice((self._write, self._write, self._consume, self._compact))()
            await pause_s(self.random.choice((0, 0, 0.5)))

    def _write(self):
        """Equal values are equal records, so each one is unique."""
        kafka, partition = self.world.kafka[self.region], self.random.choice(PARTITIONS)
        topic, records = self.random.choice((self.events, self.table)), []
        for _ in range(self.random.randint(1, 4)):
            is_delete = topic == self.table and self.random.random() < 0.25
            key = b"%d-%d" % (partition, self.random.randrange(5))
            records.append((key, None if is_delete else b"%d" % next(self._numbers)))
        if self.random.random() < 0.7:
            kafka.write(topic, records, partition)
        else:
            with kafka.transaction(topic, records, partition, commit=self.random.random() < 0.7):
                pass

    def _consume(self, group=None):
        kafka, group = self.world.kafka[self.region], group or self.random.choice([*self.seen])
        for partition, records in kafka.unread(group, self.events).items():
            count = self.random.choice((len(records), self.random.randint(0, len(records))))
            if offsets := [*records][:count]:
                kafka.commit(group, self.events, offsets[-1] + 1, partition)
                self.seen[group].update(records[offset].value for offset in offsets)

    def _compact(self):
        self.world.compact(self.region, self.table, self.random.choice(PARTITIONS))

    async def _new_group(self):
        """It has a principal of its own, which only its present region knows."""
        group = f"{self.name}.group{len(self.seen)}"
        added = acls(f"{group} READ topic {self.events}", f"{group} READ group {group}")
        self.permissions |= added
        await self.world.add_acls(self.region, added)
        self.seen[group] = set()
        for partition in PARTITIONS:
            self.world.kafka[self.region].commit(group, self.events, 0, partition)
        self._consume(group)

    async def _until_ready(self):
        """Grant what readiness misses. Its `ready` may be seconds old, but must not stay wrong."""
        clock = asyncio.get_running_loop().time
        self.world.between_steps()
        deadline_s = clock() + PATIENCE_S
        while True:
            objection, broken = await self._objection(), ""
            if not objection and not (broken := await self._broken_promise()):
                self.outcomes["promises_checked"] += 1
                return
            if clock() > deadline_s:
                require(not broken, f"readiness says ready, but {broken}")
                raise AssertionError(f"it does not become ready: {objection}")
            await pause_s(3)

    async def _objection(self):
        result, prefix = await self.world.readiness(), f"{self.name}."
        if missing := [row for row in result["missing_rights"] if row["name"].startswith(prefix)]:
            await self.world.add_acls("west", self.permissions)
            return missing
        topics = [
            t for t in result["topics"] if t["topic"].startswith(prefix) and t["to"] == "west"
        ]
        if [topic["verdict"] for topic in topics] != ["ready"] * 2:
            return topics or "it has no topics"
        groups = (group for group in result["groups"] if group["group"].startswith(prefix))
        return [g for g in groups if {s["move"] for s in g["standbys"]} != {"exact"}]

    async def _broken_promise(self):
        """Say what the application would miss in west."""
        if lost := {*self._values("east")} - {*self._values("west")} - self.skipped:
            return f"west lacks {lost}"
        if len(values := self._values("west")) != len({*values}):
            return f"west has duplicates: {values}"
        if self._table("east") != self._table("west"):
            return f"the tables are {self._table('east')} and {self._table('west')}"
        for group in self.seen:
            here, there = (
                {*self._values(region, group)} - self.skipped for region in ("east", "west")
            )
            if here - self.seen[group] - there or there - here:
                return f"{group} would read {there}, not {here}"
        if missing := self.permissions - await self.world.acls("west"):
            return f"west lacks {missing}"
        return ""

    async def _round_trip(self):
        world, kafka = self.world, self.world.kafka
        topics = (self.events, self.table)
        shared = {(r, t): kafka[r].read(t) for r in ("east", "west") for t in topics}
        promised = self._in("west")
        async with world.outage():
            await self._work(12)  # none of this leaves east
            await world.fail_over(self.pattern, self.pattern)
            self.region = "west"
            require(self._in("west") == promised, "the failover has changed what was ready")
            await self._check_permissions()
            await self._work(12)
            if self.random.random() < 0.3:
                await self._new_group()
            stranded, away = (
                {
                    topic: _since(shared[region, topic], kafka[region].read(topic))
                    for topic in topics
                }
                for region in ("east", "west")
            )
        values, table, unread = self._in("west")
        choice = self.random.choice(("replay", "skip"))
        stranded_events = [record.value for record in stranded[self.events]]
        if choice == "replay":
            rewritten = {record.key for record in away[self.table]}
            table |= {r.key: r.value for r in stranded[self.table] if r.key not in rewritten}
            values += stranded_events
        else:
            self.skipped.update(stranded_events)

        effects, saved = await self._fail_back(choice)

        self.region = "east"
        self.outcomes[f"round_trips_{choice}"] += 1
        self.outcomes["stranded_records"] += sum(map(len, stranded.values()))
        require(saved == stranded_events, f"saved {saved}, not {stranded_events}")
        require(sorted(self._values("west")) == sorted(values), f"west has {self._values('west')}")
        require({*values} <= {*self._values("east")}, f"east has {self._values('east')}")
        table = {key: value for key, value in table.items() if value is not None}
        for region in ("east", "west"):
            require(self._table(region) == table, f"{region} has {self._table(region)}: {table}")
        outage = {record.value for record in away[self.events]}
        for group in self.seen:
            self._check_group(group, effects.get(group), unread[group], outage, stranded_events)
        await self._check_permissions()
        fence = acls(f"deny {self.name} WRITE topic {self.events}")
        require(fence <= await world.acls("west"), "its producer can still write in west")

    def _check_group(self, group, effect, unread_in_west, outage, stranded):
        ahead, seen = self._values("east", group), self.seen[group]
        missed = {*self._values("east")} - seen - {*ahead}
        require(missed <= self.skipped, f"{group} skips {missed - self.skipped}")
        again = outage.intersection(ahead).difference(unread_in_west)
        require(not again, f"{group} reads {again} of the outage again")
        skips = len(missed.intersection(stranded))
        repeats = sum(max(0, ahead.count(value) - (value not in seen)) for value in stranded)
        planned = (effect.would_skip, effect.would_repeat) if effect else (0, 0)
        require(skips == planned[0], f"{group} skips {skips}, not {planned[0]}")
        require(repeats <= planned[1], f"{group} repeats {repeats}, not {planned[1]}")

    async def _check_permissions(self):
        stored = await self.world.acls(self.region)
        denied = {acl._replace(is_allowed=True) for acl in stored if not acl.is_allowed}
        missing = self.permissions - (stored - denied)
        require(not missing, f"{self.region} does not allow {missing}")

    async def _fail_back(self, choice):
        """Return the first plan's effect on each group, and the events in the file."""
        if self.random.random() < 0.2:
            await self.world.post(
                "east", "/mirror/reverse", {"from": "west", "topic": self.pattern}
            )
            self.outcomes["reversed_by_hand"] += 1
        with tempfile.TemporaryDirectory() as folder:
            path = Path(folder, "stranded.jsonl")
            plan = (await self._prepared(choice, path)).report.stranded
            for requests in (*self.random.sample(range(1, 22), self.random.randint(0, 2)), None):
                command = await self._prepared(choice, path)
                self._requests_left = requests
                try:
                    await command.run(PATIENCE_S)
                    assert command.report.ok, (command.report.waiting, command.report.problems)
                except KilledError:
                    await self._after_kill(command, choice, path)
            saved = [r["value"].encode() for r in saved_records(path) if r["topic"] == self.events]
        return plan.choices[choice].groups if plan else {}, saved

    async def _after_kill(self, command, choice, path):
        self.outcomes["commands_killed"] += 1
        if self.random.random() < 0.3:
            await self.world.restart()
        may_abort = command.report.step not in ("promote", "grant", "reverse", "done")
        if may_abort and self.random.random() < 0.3:
            await self._command(choice, path).abort(is_dry_run=False)
            await self._check_permissions()
            self.outcomes["commands_aborted"] += 1

    async def _prepared(self, choice, path):
        command = self._command(choice, path)
        await command.prepare()
        assert command.report.ok, command.report.problems
        return command

    def _command(self, choice, path):
        self._requests_left = None
        fields = {"from": "west", "topic": self.pattern, "stranded": choice}
        return Cutover(partial(self._post, "east"), partial(self._post, "west"), fields, path)

    async def _post(self, region, path, body):
        answer = await self.world.post(region, path, body)
        if self._requests_left is not None:
            self._requests_left -= 1
            if not self._requests_left:
                raise KilledError
        return answer

    async def _protection(self):
        rules = (await self.world.post("west", "/mirror/rules"))["rules"]
        return [rule for rule in rules if rule["topic"].startswith(f"{self.name}.")]

    def _in(self, region):
        unread = {group: self._values(region, group) for group in self.seen}
        return self._values(region), self._table(region), unread

    def _values(self, region, group=None):
        kafka = self.world.kafka[region]
        partitions = kafka.unread(group, self.events) if group else kafka.read(self.events)
        return [record.value for record in _since({}, partitions)]

    def _table(self, region):
        table = {r.key: r.value for r in _since({}, self.world.kafka[region].read(self.table))}
        return {key: value for key, value in table.items() if value is not None}


def saved_records(path):
    return [*map(json.loads, path.read_text().splitlines() if path.exists() else ())]


def _since(earlier, partitions):
    return [
        record
        for partition, records in partitions.items()
        for offset, record in records.items()
        if offset > max(earlier.get(partition, ()), default=-1)
    ]
