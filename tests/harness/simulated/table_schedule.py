"""Regions write one table while faults strike. A seed decides the regions, records and faults."""

import asyncio
import contextlib
import io
import itertools
import json
import time
from collections import Counter, defaultdict
from random import Random

import fastavro

from connectors.log import NewRecord
from connectors.timing import wall_ms
from schemas import registry
from schemas.clocks import stamp_wall_ms
from schemas.state_records import changes_of
from streams import topics
from streams.state.snapshots.format import MANIFEST_KEY
from tests.harness.oracles.shared_table import SharedTable, Write
from tests.harness.simulated.nodes.kafka import Outage
from tests.harness.simulated.tables import DAY_MS, HOUR_MS, TOPIC, sites

OUTPUT = topics.TABLES + TOPIC
RECOVERY_S = 90
UNNOTICED_S = 45  # for which health may be clean while a row is missing
_KEY = {"type": "record", "name": "Key", "fields": [{"name": "id", "type": "string"}]}
_AGES_MS = (0, 0, 0, 2_000, HOUR_MS, -60_000, -DAY_MS, 7 * DAY_MS, 30 * DAY_MS, 90 * DAY_MS)
_OLD_AGES_MS = (8 * DAY_MS, 30 * DAY_MS, 90 * DAY_MS, 400 * DAY_MS)
_FOLLOWING_AGES_MS = (30_000, 120_000, 240_000, 600_000)
_DURATIONS_S = ((0.05, 1), (1, 5), (11, 14))


def value_schema(version):
    added = [{"name": f"f{n}", "type": "string", "default": ""} for n in range(version)]
    return {"type": "record", "name": "Order", "fields": [{"name": "n", "type": "long"}, *added]}


class Producer:
    """A region's services. As a stock serializer does, they ask for each schema's id once."""

    def __init__(self, site, *, is_avro):
        self.site, self.is_avro = site, is_avro
        self.version = 0
        self._ids = {}

    def record(self, key, number, time_ms):
        row = None if number is None else {"n": number}
        if not self.is_avro:
            return NewRecord(key.encode(), row and json.dumps(row).encode(), (), time_ms)
        value = row and self._framed("value", value_schema(self.version), row)
        return NewRecord(self._framed("key", _KEY, {"id": key}), value, (), time_ms)

    def table(self, *, is_committed=True):
        """Return the output as a new consumer keeps it, by the keys' bytes."""
        last = {record.key: record.value for record in self.output(is_committed=is_committed)}
        rows = [(self._read(key), self._read(value)) for key, value in last.items() if value]
        assert len(dict(rows)) == len(rows), "a row has two keys"
        return dict(rows)

    def histories(self):
        """Return each key's committed rows. Ids may be outdated, so only the first field counts."""
        histories = defaultdict(list)
        for _, _, key, value, _ in self.output():
            if self.is_avro:
                number = value and fastavro.schemaless_reader(io.BytesIO(value[5:]), "long")
                histories[key[6:].decode()].append(number)
            else:
                histories[key.decode()].append(value and json.loads(value)["n"])
        return histories

    def output(self, *, is_committed=True):
        cluster = self.site.cluster
        if is_committed or OUTPUT not in cluster.topics():
            return self.site.records()
        numbers = range(len(cluster.offsets(OUTPUT)))
        return [record for n in numbers for record in cluster.read_uncommitted((OUTPUT, n))]

    def _framed(self, part, schema, datum):
        text = json.dumps(schema)
        if text not in self._ids:
            self._ids[text] = self.site.registry.register(f"{TOPIC}-{part}", text)
        data = io.BytesIO()
        fastavro.schemaless_writer(data, schema, datum)
        return b"\0" + self._ids[text].to_bytes(4) + data.getvalue()

    def _read(self, data):
        if not self.is_avro:
            return json.loads(data)["n"] if data.startswith(b"{") else data.decode()
        number = int.from_bytes(data[1:5])
        assert number <= len(self.site.registry.schemas), f"the registry lacks the id {number}"
        schema = json.loads(self.site.registry.schemas[number - 1]["schema"])
        assert schema.get("name") in ("Key", "Order"), f"the id {number} means another schema"
        return next(iter(fastavro.schemaless_reader(io.BytesIO(data[5:]), schema).values()))


class Schedule:
    def __init__(self, each, dice):
        self.dice, self.world = dice, each[0].region.world
        self.is_avro = dice.random() < 0.6
        self.producers = {site: Producer(site, is_avro=self.is_avro) for site in each}
        self.members, self.joiners = each[:2], each[2:]
        self.model = SharedTable()
        self.story = []
        self._numbers = itertools.count(1)
        self._turns = defaultdict(asyncio.Lock)
        self._logs = defaultdict(dict)  # the records of `dwcp.state`, also the expired ones
        self._canaries = []
        self._lost_registries = set()

    async def run(self, *, is_brief):
        for site in self.producers:
            site.region.kafka.use_protocol(Random(self.dice.random()))
            site.create(self.dice.randint(1, 4), **{"cleanup.policy": "compact"})
            for _ in range(self.dice.choice((0, 30))):
                self._produce(site, f"old{self.dice.randrange(12)}", _OLD_AGES_MS)
        for site in self.members:
            await site.region.start()
        await self._storm(self.members)
        await self._check()
        self._follow_rows()
        await self._check()
        if not is_brief:
            await self._go_on()
        await self._eventually(self._check_health)

    async def _go_on(self):
        await self._lose_registry()
        if self.joiners and self.dice.random() < 0.6:
            await self._expire_logs()
        if self.dice.random() < 0.5:
            await self._idle_for_an_hour()
        for site in self.joiners:
            self.members.append(site)
            await site.region.start()
        await self._storm(self.joiners)
        await self._check()
        await self._write_over_http()
        await self._strike_for_long()
        await self._check()

    def _note(self, text):
        self.story.append(f"{time.monotonic():9.2f} {text}")

    def _produce(self, site, key, ages_ms=_AGES_MS, *, may_fail=True, follows=()):
        dice, number = self.dice, next(self._numbers)
        number = None if may_fail and dice.random() < 0.15 else number
        partition = dice.choice((0, 0, dice.randrange(len(site.cluster.offsets(TOPIC)))))
        time_ms = wall_ms() - dice.choice(ages_ms)
        record = self.producers[site].record(key, number, time_ms)
        offset = site.cluster.append(TOPIC, partition, record)
        if may_fail and dice.random() < 0.05:
            site.cluster.abort((TOPIC, partition), offset)
        else:
            write = Write(site.region.name, partition, number, time_ms, wall_ms(), follows=follows)
            self.model.write(key, write)
        site.cluster.appended.set()

    def _follow_rows(self):
        """Write each key in one region, with a timestamp that may be older than the row there."""
        for key, row in sorted(self.producers[self.members[0]].table().items()):
            site, shown = self.dice.choice(self.members), self.model.write_of(key, row)
            if shown.region != site.region.name and key not in self._canaries:
                self._produce(site, key, _FOLLOWING_AGES_MS, follows=[shown])

    def _send_canary(self, site):
        key = f"canary{len(self._canaries)}"
        self._canaries.append(key)
        self._produce(site, key, [0], may_fail=False)
        return key

    async def _storm(self, adding):
        faults = (
            *(self._node_is_killed, self._node_is_killed, self._node_stops, self._node_pauses),
            *(self._node_pauses, self._node_loses_kafka, self._kafka_is_away, self._link_is_cut),
            *(self._link_is_cut, self._registry_is_silent, self._schema_changes),
            *(self._input_is_compacted, self._input_grows, self._output_is_deleted),
            *(self._output_is_compacted, self._table_is_removed, self._leader_is_away),
        )

        async def later(work, *arguments):
            await asyncio.sleep(self.dice.uniform(0, 8))
            await work(*arguments)

        async with asyncio.TaskGroup() as tasks:
            for site in adding:
                tasks.create_task(later(site.add))
            for fault in self.dice.choices(faults, k=7):
                tasks.create_task(later(self._strike, fault, self.dice.choice(_DURATIONS_S)))
            keys = [f"k{len(self._canaries)}-{n}" for n in range(25)]
            for _ in range(100):
                site = self.dice.choice(self.members)
                self._produce(site, self.dice.choice(keys))
                if self.dice.random() < 0.3:
                    self._produce(site, f"old{self.dice.randrange(20)}", _OLD_AGES_MS)
                await asyncio.sleep(self.dice.expovariate(8))

    async def _strike(self, fault, durations_s, site=None, meanwhile=None):
        site = site or self.dice.choice(self.members)
        name = f"{site.region}: {fault.__name__.replace('_', ' ').strip()}"
        async with self._turns[site, "node" in name or name], fault(site):
            self._note(name)
            await (meanwhile() if meanwhile else asyncio.sleep(self.dice.uniform(*durations_s)))
            self._note(f"ends: {name}")

    async def _strike_for_long(self):
        faults = (self._kafka_is_away, self._link_is_cut, self._leader_is_away)
        faults += (self._transaction_hangs, self._output_is_denied)
        site = self.dice.choice(self.members)

        async def watch():
            keys = [self._send_canary(site) for _ in range(6)]
            await asyncio.sleep(UNNOTICED_S)
            if any({*keys} - {*self.producers[one].histories()} for one in self.members):
                assert self._problems(), "health is clean while rows are missing"

        await self._strike(self.dice.choice(faults), (), site, watch)

    @contextlib.asynccontextmanager
    async def _node_is_killed(self, site):
        node = await self._writing_node(site)
        node.kill()
        yield
        site.region.launch(node.slot)

    @contextlib.asynccontextmanager
    async def _node_stops(self, site):
        node = self.dice.choice(site.region.nodes)
        await node.stop()
        yield
        site.region.launch(node.slot)

    @contextlib.asynccontextmanager
    async def _node_pauses(self, site):
        node = await self._writing_node(site)
        node.pause()
        yield
        node.resume()

    @contextlib.asynccontextmanager
    async def _node_loses_kafka(self, site):
        node = await self._writing_node(site)
        node.reaches_kafka = False
        yield
        node.reaches_kafka = True

    async def _writing_node(self, site):
        """Return a node, if possible in the middle of a transaction."""
        node, requests = self.dice.choice(site.region.nodes), asyncio.Semaphore(0)
        former = node.on_call

        async def on_call(call):
            if call.name.startswith(("Produce", "EndTxn")):
                requests.release()
                await asyncio.sleep(0.001)

        node.on_call = on_call
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(2):
                for _ in range(self.dice.randint(1, 8)):
                    await requests.acquire()
        node.on_call = former
        return node

    @contextlib.asynccontextmanager
    async def _kafka_is_away(self, site):
        site.region.kafka.outage = self.dice.choice([*Outage])
        yield
        site.region.kafka.outage = None

    @contextlib.asynccontextmanager
    async def _leader_is_away(self, site):
        site.cluster.leaderless.add((self.dice.choice((TOPIC, OUTPUT)), 0))
        yield
        site.cluster.leaderless.clear()
        site.cluster.appended.set()

    @contextlib.asynccontextmanager
    async def _link_is_cut(self, site):
        others = [one.region.name for one in self.members if one is not site]
        for other in others:
            self.world.cut(site.region.name, other)
        yield
        for other in others:
            self.world.heal(site.region.name, other)

    @contextlib.asynccontextmanager
    async def _registry_is_silent(self, site):
        site.registry.is_silent = True
        yield
        site.registry.is_silent = False

    @contextlib.asynccontextmanager
    async def _transaction_hangs(self, site):
        site.cluster.open_transactions[TOPIC, 0] = site.cluster.offsets(TOPIC)[0][1]
        yield
        del site.cluster.open_transactions[TOPIC, 0]
        site.cluster.appended.set()

    @contextlib.asynccontextmanager
    async def _output_is_denied(self, site):
        site.cluster.denied_topics.add(OUTPUT)
        yield
        site.cluster.denied_topics.clear()

    @contextlib.asynccontextmanager
    async def _table_is_removed(self, site):
        await site.remove()
        yield
        await site.add()

    @contextlib.asynccontextmanager
    async def _schema_changes(self, site):
        # An old time with an id from after a loss is rightly a dead letter: it proves no schema.
        self.producers[site].version += site not in self._lost_registries
        yield

    @contextlib.asynccontextmanager
    async def _input_grows(self, site):
        site.cluster.grow(TOPIC, len(site.cluster.offsets(TOPIC)) + 1)
        yield

    @contextlib.asynccontextmanager
    async def _input_is_compacted(self, site):
        self._compact(site, TOPIC)
        self.model.compact(site.region.name)
        yield

    @contextlib.asynccontextmanager
    async def _output_is_compacted(self, site):
        self._compact(site, OUTPUT)
        yield

    @contextlib.asynccontextmanager
    async def _output_is_deleted(self, site):
        if OUTPUT in site.cluster.topics():
            self.dice.choice((site.cluster.delete, site.cluster.recreate))(OUTPUT)
        yield

    def _compact(self, site, topic):
        for number in range(len(site.cluster.offsets(topic)) if site.records(topic) else 0):
            site.cluster.compact((topic, number))

    async def _lose_registry(self):
        if self.is_avro and self.dice.random() < 0.4:
            site = self.dice.choice(self.members)
            self._note(f"{site.region}: the registry loses its data")
            site.registry.lose_data()
            self._lost_registries.add(site)
            await self._check()

    async def _idle_for_an_hour(self):
        self._note("all nodes stop for an hour")
        await asyncio.gather(*(site.region.stop() for site in self.members))
        await asyncio.sleep(3_600)
        await asyncio.gather(*(site.region.start() for site in self.members))

    async def _expire_logs(self):
        self._note("the logs expire")
        for site in self.members:
            await site.region.settled()
            for node in site.region.nodes:
                for number, partition in [*node.manager.active.items()]:
                    await partition.snapshot()
                    self._check_log(site)
                    stored = site.cluster.read_uncommitted((topics.SNAPSHOTS, number))
                    newest = next(one for one in reversed(stored) if one.key == MANIFEST_KEY)
                    _, manifest = registry.decode_event(newest.value)
                    site.cluster.truncate(topics.STATE, number, manifest["state_offset"])
                    site.cluster.truncate(topics.REPLICA, number, manifest["replica_offset"])

    async def _write_over_http(self):
        keys = sorted(self.producers[self.members[0]].table())
        for key in self.dice.sample([key for key in keys if key not in self._canaries], 4):
            site, number = self.dice.choice(self.members), next(self._numbers)
            entity_id = next(one for one, row in _entities(site).items() if _key_of(one) == key)
            began_ms = wall_ms()
            async with site.region.client() as dwcp:
                if self.dice.random() < 0.3:
                    number = None
                    await dwcp.delete(entity_id)
                else:
                    await dwcp.put(entity_id, {"n": number})
            self.model.write(key, Write(site.region.name, object(), number, wall_ms(), began_ms))
            await asyncio.sleep(0.5)
            if self.dice.random() < 0.5:
                self._produce(self.dice.choice(self.members), key)

    async def _check(self):
        """Wait until the regions agree with the model, and see that they stay so."""
        self._note("calm")
        for site in self.members:
            self._send_canary(site)
        await self._eventually(self._check_rows)
        for site in self.members:
            self._check_log(site)
            assert not await site.letters()

    async def _eventually(self, check):
        deadline_s, passes = time.monotonic() + RECOVERY_S, 0
        while passes < 2:
            await asyncio.sleep(2)
            self.world.check()
            try:
                check()
                passes += 1
            except AssertionError as error:
                passes = 0
                if time.monotonic() > deadline_s:
                    error.add_note(f"problems: {self._problems()}")
                    raise

    def _check_rows(self):
        tables = {site.region.name: self.producers[site].table() for site in self.members}
        for site in self.members:
            table, producer = tables[site.region.name], self.producers[site]
            assert {*self._canaries} <= {*table}, f"{site.region} lacks a canary"
            assert producer.table(is_committed=False) == table, "an aborted row is the last"
            entities = {_key_of(name): row["n"] for name, row in _entities(site).items()}
            assert entities == table, f"entities and output differ in {site.region}"
            for key, rows in producer.histories().items():
                self.model.note_history(key, rows)
        self.model.check(tables, wall_ms())

    def _check_log(self, site):
        log = self._logs[site]
        for number, (start, end) in enumerate(site.cluster.offsets(topics.STATE)):
            for record in site.cluster.read(topics.STATE, number, start, end).records:
                log[number, record.offset] = record
        loads, stamps = Counter(), {}
        for record in (one for one in log.values() if b"dwcp.table" in (one.value or b"")):
            for change in changes_of(record.value, site.region.name)[1]:
                place = change["change_id"].partition("+")[0]
                if "/" in place:
                    loads[place] += 1
                    lane, stamp = (change["entity_id"], place[0]), change["hybrid_timestamp"]
                    assert stamp >= stamps.get(lane, 0), f"the stamp of {change} has fallen"
                    assert stamp_wall_ms(stamp) <= record.record_time_ms, f"{change} is ahead"
                    stamps[lane] = stamp
        assert max(loads.values(), default=0) <= 1, f"duplicates: {loads.most_common(3)}"

    def _problems(self):
        nodes = (node for site in self.members for node in site.region.nodes if node.app)
        verdicts = {node: node.product.verdict() for node in nodes}
        return {node: said for node, said in verdicts.items() if said["health"] != "ok"}

    def _check_health(self):
        assert not self._problems()


def _entities(site):
    stores = (node.manager.view.store for node in site.region.nodes if node.is_ready)
    return {
        entity.entity_id: entity.materialise()
        for store in stores
        for entity in store.entities()
        if entity.is_visible and entity.entity_id.startswith(f"{TOPIC}/")
    }


def _key_of(entity_id):
    key = entity_id.partition("/")[2]
    return json.loads(key)["id"] if key.startswith("{") else key


async def run_schedule(seed, *, is_brief=False):
    """A brief one has two regions and one storm."""
    dice = Random(seed)
    names = ("east", "west", "north")[: 2 if is_brief else 2 + seed % 2]
    async with sites(*names, node_count=2, seed=seed) as each:
        schedule = Schedule(each, dice)
        try:
            await schedule.run(is_brief=is_brief)
        except AssertionError as error:
            error.add_note("\n".join(schedule.story))
            raise
