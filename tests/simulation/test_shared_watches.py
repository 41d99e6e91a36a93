"""A fleet's live queries share readers, and each client's table equals an independent model."""

import asyncio
import contextlib
import json
from random import Random

import pytest

from connectors.log import NewRecord
from connectors.memory import MemoryLog
from connectors.memory.reader import MemoryBatchReader
from schemas.absence import Absence
from schemas.errors import LogUnavailableError
from schemas.partitioning import partition_of
from streams.state.live import feed, watch
from streams.state.live.positions import PositionExpiredError
from streams.state.live.source import PublishersReport
from streams.state.merged.records import VERSION_HEADER, encode_value, merged_record
from streams.state.queries import client_table
from streams.state.queries.filters import Filter
from streams.topics import MERGED
from tests.harness.memory_region import cancel
from tests.harness.simulated.merged import PARTITIONS, new_region
from tests.harness.simulated.merged_watch import changes, lines_from, until_caught_up, watches_of
from tests.harness.simulated.topology import simulated
from tests.harness.waiting import pause_s

HOSTS = [f"h{number}" for number in range(40)]
VMS = [f"vm-{number}" for number in range(120)]


class Fleet:
    """Writes the topic itself. Its readers fetch three offsets at a time, after a delay."""

    def __init__(self, monkeypatch, seed=0):
        self.dice, self.vms, self.version = Random(seed), {}, 0
        self.readers, self.opened_count, self.before_read = set(), 0, lambda: None
        self._monkeypatch = monkeypatch
        monkeypatch.setattr(watch, "WRITE_BYTES", 1_000)

    async def start(self):
        region = await new_region()
        await region.restart()
        await pause_s(1)
        region.node.kill()
        del region.cluster.append  # it checks the records of a publisher
        region.node.merged.to_json = lambda: {
            "publishing": PARTITIONS,
            "behind_s": 0,
            "left_out": 0,
        }
        self.cluster, self.watches = region.cluster, watches_of(region)
        self._monkeypatch.setattr(MemoryLog, "open_batches", self._open)
        for vm, host in zip(VMS, HOSTS * 3, strict=True):
            self.write(vm, host)
        self.hosts = [Host(self, name) for name in HOSTS]
        return await self.connect()

    async def connect(self, **options):
        for host in self.hosts:
            host.connect(**options)
        await pause_s(10)
        return self

    async def disconnect(self):
        for host in self.hosts:
            await cancel(host.task)

    def write(self, vm, host, padding=0):
        self.version += 1
        value = host
        if not isinstance(host, Absence):
            self.vms[vm] = {"on": True, "host": host, "n": self.version, "pad": "x" * padding}
            fields = {"entity_id": vm, "entity_type": "vm", "version": self.version}
            value = encode_value(fields | {"document": json.dumps(self.vms[vm])})
        elif host is not Absence.UNHEARD:
            self.vms.pop(vm, None)
        self.append(merged_record(vm, value, self.version))

    def append(self, record):
        self.cluster.append(MERGED, partition_of(record.key.decode(), len(PARTITIONS)), record)
        self.cluster.appended.set()

    def touch_all(self):
        for vm, document in [*self.vms.items()]:
            self.write(vm, document["host"])

    def compact(self):
        for partition in PARTITIONS:
            self.cluster.compact((MERGED, partition))

    def wrong_hosts(self):
        return [host.name for host in self.hosts if host.table != self._vms_of(host.name)]

    def needless_count(self):
        return sum(host.needless_count for host in self.hosts)

    def _vms_of(self, name):
        return {vm: document for vm, document in self.vms.items() if document["host"] == name}

    async def _open(self, **_):
        self.opened_count += 1
        self.readers.add(reader := SlowReader(self))
        return reader


class SlowReader(MemoryBatchReader):
    def __init__(self, fleet):
        super().__init__(fleet.cluster)
        self._fleet = fleet

    async def read(self):
        await pause_s(self._fleet.dice.uniform(0, 0.01))
        self._fleet.before_read()
        return await super().read()

    def _fetch(self, tp):
        if (whole := super()._fetch(tp)) is None:
            return None
        end = min(whole.to_offset, whole.from_offset + 3)
        epoch = self._cluster.epoch_at(tp, end - 1)
        self.follow(*tp, end, topic_id=self._cluster.topic_id(MERGED), leader_epoch=epoch)
        batches = super()._batches(tp, self._cluster.read(*tp, whole.from_offset, end).records)
        return whole._replace(to_offset=end, batches=[*batches], leader_epoch=epoch)

    def _batches(self, *_):
        return ()

    async def close(self):
        self._fleet.readers.discard(self)


class Host:
    """Keeps what is unheard, as `follow(keep_unheard=True)` does."""

    def __init__(self, fleet, name):
        self.name, self.table, self.position, self.needless_count = name, {}, "start", 0
        self.filter = Filter.parse("", "vm", ["/on=true", f"/host={name}"])
        self.is_reading = asyncio.Event()
        self._watches, self._versions = fleet.watches, {}
        self.is_reading.set()

    def connect(self, *, names_ids=False):
        self.task = asyncio.ensure_future(self._follow([*self.table] if names_ids else None))

    async def _follow(self, held_ids):
        lines = lines_from(self._watches, self.position, self.filter, held_ids)
        async with contextlib.aclosing(lines):
            async for line in lines:
                self.position = line["position"]
                if vm := line.get("entity"):
                    self._apply(vm, line)
                await self.is_reading.wait()

    def _apply(self, vm, line):
        assert line["version"] > self._versions.get(vm, 0)
        self._versions[vm] = line["version"]
        if line["document"] is not None:
            self.table[vm] = line["document"]
        elif line["absence"] != Absence.UNHEARD:
            self.needless_count += self.table.pop(vm, None) is None


@simulated
async def test_a_fleet_shares_one_reader_and_a_change_is_compared_with_few_filters(monkeypatch):
    fleet = await Fleet(monkeypatch).start()
    compared, matches = [], Filter.matches
    monkeypatch.setattr(Filter, "matches", lambda *both: compared.append(1) or matches(*both))

    fleet.write("vm-7", "h9")
    await pause_s(1)

    assert (fleet.wrong_hosts(), fleet.needless_count()) == ([], 0)
    assert len(fleet.readers) == 1
    assert fleet.opened_count <= 2
    assert len(compared) <= 2
    await fleet.disconnect()
    await pause_s(1)
    assert not fleet.readers


@pytest.mark.parametrize("names_ids", [False, True])
@simulated
async def test_a_resumed_fleet_is_not_told_of_each_others_entities(monkeypatch, names_ids):
    fleet = await Fleet(monkeypatch).start()
    await fleet.disconnect()
    fleet.touch_all()
    fleet.write("vm-7", "h9")

    await fleet.connect(names_ids=names_ids)
    fleet.touch_all()
    await pause_s(1)

    assert fleet.wrong_hosts() == []
    assert fleet.needless_count() <= (0 if names_ids else 3 * len(VMS))
    assert len(fleet.readers) == 1


@pytest.mark.long
@pytest.mark.parametrize("reads_before", [0, 15, 30, 45])
@simulated
async def test_compaction_that_overtakes_a_census_hides_no_removal(monkeypatch, reads_before):
    fleet = await Fleet(monkeypatch).start()
    for vm in VMS:
        fleet.write(vm, fleet.dice.choice(HOSTS))
    await pause_s(20)
    await fleet.disconnect()
    for vm in VMS:
        fleet.write(vm, fleet.dice.choice(HOSTS))
    reads = iter(range(reads_before))
    fleet.before_read = lambda: next(reads, None) is None and fleet.compact()

    await fleet.connect()

    assert fleet.wrong_hosts() == []


@simulated
async def test_a_resumed_client_learns_what_became_of_an_unheard_entity(monkeypatch):
    fleet = await Fleet(monkeypatch).start()
    fleet.write("vm-7", Absence.UNHEARD)
    await pause_s(20)
    await fleet.disconnect()
    fleet.compact()
    await fleet.connect()
    assert fleet.watches._id_budget.used < len(VMS)  # not once for each host

    fleet.write("vm-7", Absence.EXPIRED)
    await pause_s(1)

    assert fleet.wrong_hosts() == []


@simulated
async def test_slow_clients_delay_nobody_and_miss_nothing(monkeypatch):
    fleet = await Fleet(monkeypatch).start()
    slow = fleet.hosts[:12]
    for host in slow:
        host.is_reading.clear()
    for vm in VMS[:13] * 8:
        fleet.write(vm, fleet.vms[vm]["host"], padding=600)

    await pause_s(0.5)
    assert fleet.wrong_hosts() == HOSTS[:12]
    assert len(fleet.watches._feeds._live.audience.watches) == len(HOSTS) - 12
    for host in slow:
        host.is_reading.set()
    await pause_s(5)
    assert (fleet.wrong_hosts(), fleet.needless_count(), len(fleet.readers)) == ([], 0, 1)


@simulated
async def test_only_the_watch_whose_records_were_lost_expires(monkeypatch):
    fleet = await Fleet(monkeypatch).start()
    await fleet.disconnect()
    unlucky, ends = fleet.hosts[0], [end for _, end in fleet.cluster.offsets(MERGED)]
    fleet.touch_all()
    unlucky.connect()
    await pause_s(5)
    await cancel(unlucky.task)
    for partition, end in enumerate(ends):
        fleet.cluster.cut_end(MERGED, partition, end)
    fleet.touch_all()

    await fleet.connect(names_ids=True)

    assert fleet.wrong_hosts() == [unlucky.name]
    assert isinstance(unlucky.task.exception(), PositionExpiredError)


@simulated
async def test_watches_outlast_a_short_outage_of_kafka_but_report_a_long_one(monkeypatch):
    fleet = await Fleet(monkeypatch).start()
    fleet.cluster.leaderless.add((MERGED, 0))
    await pause_s(feed.OUTAGE_S - 1)
    assert not any(host.task.done() for host in fleet.hosts)

    await pause_s(20)
    assert all(isinstance(host.task.exception(), LogUnavailableError) for host in fleet.hosts)


@simulated
async def test_an_unreadable_record_ends_only_the_watches_of_its_prefix(monkeypatch):
    fleet = await Fleet(monkeypatch).start()
    bystander = Host(fleet, "h1")
    bystander.filter = Filter("vm-")
    bystander.connect()
    await pause_s(5)

    fleet.append(NewRecord(b"job-1", b"?", ((VERSION_HEADER, b"1"),)))
    fleet.touch_all()
    await pause_s(1)

    assert all(host.task.exception() for host in fleet.hosts)
    assert bystander.table == fleet.vms


@simulated
async def test_an_indented_document_reaches_a_watch_in_one_line(monkeypatch):
    fleet = await Fleet(monkeypatch).start()
    document = {"name": "Zürich\n", "bytes": 2**70}
    text = json.dumps(document, indent=2, ensure_ascii=False).replace("\n", "\r\n")
    fields = {"entity_id": "job-1", "entity_type": 'a "job"', "version": 7, "document": text}
    fleet.append(merged_record("job-1", encode_value(fields), 7))

    async with contextlib.aclosing(lines_from(fleet.watches, "start", Filter("job-"))) as lines:
        assert changes(await until_caught_up(lines)) == [("job-1", 7, document)]


@pytest.mark.parametrize("turns", [3, 6])
@simulated
async def test_a_watch_that_joins_during_a_fetch_gets_what_nobody_else_wanted(monkeypatch, turns):
    async def write_before_it_joins(*_):
        for name in () if "job-0" in fleet.vms else jobs:
            fleet.write(name, "h1")
        for _ in range(turns):
            await asyncio.sleep(0)
        return {}

    fleet, jobs = await Fleet(monkeypatch).start(), [f"job-{number}" for number in range(60)]
    await fleet.disconnect()
    monkeypatch.undo()  # whole fetches, at once
    monkeypatch.setattr(feed, "STEP_WORK", 0)
    resident, newcomer = Host(fleet, "a"), Host(fleet, "b")
    resident.filter, newcomer.filter, newcomer.position = Filter("vm-"), Filter("job-"), "now"
    resident.connect()
    await pause_s(3)
    monkeypatch.setattr(fleet.watches._source, "diverged", write_before_it_joins)

    newcomer.connect()
    await pause_s(3)

    assert newcomer.table.keys() == {*jobs}


@pytest.mark.long
@simulated
async def test_a_newcomer_that_waits_for_a_silent_node_delays_nobody(monkeypatch):
    fleet = await Fleet(monkeypatch).start()
    monkeypatch.setattr(
        fleet.watches._source, "ask_publishers", lambda: asyncio.sleep(3, PublishersReport())
    )
    Host(fleet, "h1").connect()

    for _ in range(60):
        fleet.write("vm-1", "h1")
        await pause_s(0.2)
        assert fleet.wrong_hosts() == []


@pytest.mark.long_except("0", "1")
@pytest.mark.parametrize("seed", range(6))
@simulated
async def test_tables_equal_the_model_through_stalls_resumes_and_compaction(monkeypatch, seed):
    monkeypatch.setattr(client_table, "IDS_MAX", [5, 1_000, 1_000][seed % 3])
    monkeypatch.setattr(feed, "STEP_WORK", 2)
    fleet = await Fleet(monkeypatch, seed).start()
    dice = fleet.dice
    for _ in range(200):
        target = dice.choice([*HOSTS[:12], Absence.DELETED])
        fleet.write(dice.choice(VMS), target, padding=dice.choice([0, 0, 0, 1_000]))
        host = dice.choice(fleet.hosts[:12])
        dice.choice([host.is_reading.set, host.is_reading.clear])()
        if dice.random() < 0.3:
            assert not host.task.done(), host.task.exception()
            await cancel(host.task)
            host.connect(names_ids=dice.random() < 0.3)
        if dice.random() < 0.02:
            fleet.compact()
        await pause_s(dice.choice([0, 0.002, 0.2]))
    for host in fleet.hosts:
        host.is_reading.set()
    await pause_s(30)

    assert (fleet.wrong_hosts(), len(fleet.readers)) == ([], 1)
    await fleet.disconnect()
    assert fleet.watches._id_budget.used == 0


@simulated
async def test_a_crowd_learns_the_ends_in_a_few_turns_of_the_event_loop(monkeypatch):
    fleet, loop = await Fleet(monkeypatch).start(), asyncio.get_running_loop()
    source = fleet.watches._source
    ends = await source.ends()
    monkeypatch.setattr(source.ends, "_ask", lambda: asyncio.sleep(0.001, result=ends))
    steps_before = loop.steps

    await asyncio.gather(*(source.ends() for _ in range(500)))

    assert loop.steps - steps_before < 50


@pytest.mark.long
@simulated
async def test_as_many_watches_as_0_4_0_served_may_fill_their_tables_from_lists(monkeypatch):
    fleet = await Fleet(monkeypatch).start()
    await fleet.disconnect()
    del fleet.hosts[32:]
    await fleet.connect()
    for host in fleet.hosts:
        host.table["vm-39"] = {"host": host.name}  # a passing state

    fleet.touch_all()
    await pause_s(10)

    assert fleet.wrong_hosts() == []
