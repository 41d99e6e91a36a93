"""Another region gets a change together with its verdict, and loses nothing to a refused one."""

import asyncio
import contextlib
from unittest.mock import AsyncMock

import pytest

from connectors.ciphertext.jwe import Key
from connectors.encryption import Encryption
from connectors.log import LogRecord, NewRecord, RecordRange
from connectors.memory import MemoryLog
from connectors.producer import StateProducer
from schemas.errors import MalformedEventError
from schemas.levels import OWN_LEVEL
from schemas.registry import event_header
from schemas.state_records import MARK
from streams import topics
from streams.state.crdt.partition import BUCKET_COUNT, bucket_of
from streams.state.gossip import review_queue, reviewed_tail
from streams.state.gossip.review_queue import ReviewQueue
from streams.state.gossip.reviewed_tail import ReviewedTail
from streams.state.partitions.progress import Progress
from streams.state.records.conversion import without_originals
from streams.state.records.previews import (
    PREVIEW_OFFSET,
    PackedPreview,
    Reviewed,
    as_preview,
    reviewed_header,
)
from streams.state.records.replication import read_origin, replica_records
from streams.state.repair.giver import StateGiver
from streams.state.repair.rulebook import Rulebook
from streams.state.repair.taker import StateTaker
from streams.state.repair.transfer import StateTransfers
from streams.state.rules.rehearsal import plain_end
from tests.harness.events import batch
from tests.harness.memory_region import new_cluster
from tests.harness.reviewed_regions import DAY_MS, avro_change
from tests.harness.stepped_sites import Site, switched_sites, sync

VM = {"power": "on", "net": {"ip": 1, "mtu": 1}, "disks": []}
IMPOSSIBLE = {"/disks/7/gb": 1}


@pytest.fixture
async def sites():
    async with switched_sites() as sites:
        await sites[0].produce({"document": VM})
        await sync(sites)
        yield sites


async def ship(origin, peer, end=None, entity="vm"):
    """Let a peer apply record by record what a link sends, and return each document shown."""
    await origin.settle()
    end = end or origin.stored(topics.STATE)[-1].offset + 1
    cursor = peer.partition.replicas.cursor(origin.name)
    tail = ReviewedTail(
        origin.log, {0: cursor}, lambda _: origin.partition.amender.reviewed, Progress()
    )
    documents = []
    async with contextlib.aclosing(tail.follow()) as fetches:
        while cursor < end:
            for record in without_originals(*await anext(fetches)).records:
                if cursor < end:
                    part = RecordRange(0, cursor, max(cursor, record.offset + 1), [record])
                    await peer.take(origin, part)
                    cursor = part.to_offset
                    documents.append(peer.shown(entity))
    return documents


async def lose_origin_after(change, origin, peer):
    await origin.produce(change)
    await ship(origin, peer, origin.stored(topics.STATE)[-1].offset + 1)


async def write(site, change, **fields):
    await asyncio.sleep(0.01)
    await site.produce(change, **fields)
    await site.settle()


async def pass_time(site, duration_ms):
    site.clock.ahead_ms += duration_ms
    await site.append(MARK)
    await site.settle()
    await site.partition.cleaner.expire()


async def collect_without_peers(site):
    """Return the entities and previews that are left months after all peers were evicted."""
    site.manager.view.set_regions(set(), set())
    for _ in range(3):
        await pass_time(site, 30 * DAY_MS)
        for bucket in range(BUCKET_COUNT):
            site.partition.cleaner.collect(bucket)
        await site.settle()
    await site.partition.snapshot()
    return [*site.partition.state.entities, *stored_previews(site)]


def stored_previews(site):
    last_values = {record.key: record.value for record in site.stored(topics.SNAPSHOTS)}
    return [key for key, value in last_values.items() if key.startswith(b"preview/") and value]


async def test_a_preview_outlasts_restarts_until_its_amendment_arrives(sites):
    ams, iad = sites
    await iad.produce({"add": {"/n": 30}})
    await sync(sites)
    await lose_origin_after({"document": {"n": 50}}, ams, iad)
    for _ in range(2):
        await iad.restart()
        await iad.partition.snapshot()
        assert iad.shown("vm") == {"n": 50}
    assert stored_previews(iad)

    await iad.produce({"add": {"/n": 1}})
    await iad.settle()
    assert iad.shown("vm") == {"n": 51}
    assert await sync(sites) == {"n": 51}
    await iad.partition.snapshot()
    assert not stored_previews(iad)


async def test_the_preview_of_an_evicted_region_revives_nothing(sites):
    ams, iad = sites
    await ams.produce({"patch": {"/tags": []}})
    await lose_origin_after({"patch": {"/tags/-": "old"}}, ams, iad)
    iad.manager.view.set_regions(set(), set())
    iad.clock.ahead_ms += 1_000
    await iad.produce({"document": None})
    iad.clock.ahead_ms += 30 * DAY_MS
    await iad.append(MARK)
    await iad.settle()
    for bucket in range(BUCKET_COUNT):
        iad.partition.cleaner.collect(bucket)
    await iad.produce({"patch": {"/new": 1}})
    await iad.settle()

    assert iad.shown("vm") == {"new": 1}


@pytest.mark.parametrize("ending", [{"document": None}, {"ttl_s": 5}])
async def test_the_preview_of_an_evicted_region_goes_with_its_entity(sites, ending):
    ams, iad = sites
    await lose_origin_after({"patch": {"/disks/-": "personal"}}, ams, iad)
    assert len(await collect_without_peers(iad)) == 2
    assert iad.shown("vm")["disks"] == ["personal"]
    await write(iad, ending)

    assert await collect_without_peers(iad) == []


async def test_an_entity_goes_that_only_an_evicted_regions_preview_deletes(sites):
    ams, iad = sites
    iad.clock.ahead_ms += 1_000
    await write(iad, {"document": VM})
    await sync(sites)
    await lose_origin_after({"document": None}, ams, iad)
    assert iad.partition.state.entities["vm"].exists

    assert await collect_without_peers(iad) == []


async def test_a_preview_goes_whose_change_an_evicted_region_never_sent(sites):
    ams, iad = sites
    await write(ams, {"patch": {"/disks/-": "personal"}})
    change, amendment = ams.stored(topics.STATE)[-2:]
    cursor = iad.partition.replicas.cursor("ams")
    await iad.take(ams, RecordRange(0, cursor, cursor, [as_preview(amendment, change.offset)]))

    assert await collect_without_peers(iad) == ["vm"]


@pytest.mark.parametrize("is_restarted", [False, True])
async def test_a_put_after_a_delete_arrives_with_the_end_of_the_lifetime(sites, is_restarted):
    ams, iad = sites
    await write(ams, {"ttl_s": 5})
    await sync(sites)
    await write(iad, {"ttl_s": 5})
    await write(ams, {"document": None})
    await asyncio.sleep(0.01)
    await lose_origin_after({"document": {"new": 1}}, ams, iad)
    if is_restarted:
        await iad.partition.snapshot()
        await iad.restart()
    await pass_time(iad, 6_000)
    assert iad.shown("vm") == {"new": 1}

    await write(iad, {"ttl_s": 5})
    await pass_time(iad, 6_000)
    assert iad.shown("vm") is None


@pytest.mark.long
async def test_a_backlog_beyond_the_memory_limit_is_read_again(sites, monkeypatch):
    ams, iad = sites
    monkeypatch.setattr(review_queue, "HELD_BYTES_MAX", 2_000)
    tail = ams.log.tail
    monkeypatch.setattr(ams.log, "tail", lambda *where: tail(*where, bytes_max=200))
    for number in range(60):
        await ams.produce({"patch": {"/disks/-": number, "/count": number + 1}})

    documents = await ship(ams, iad)

    assert all(one["disks"] == list(range(one.get("count", 0))) for one in documents)
    assert {len(one["disks"]) for one in documents} == set(range(61))


async def test_a_partition_that_waits_for_its_review_holds_up_no_other(monkeypatch):
    monkeypatch.setattr(review_queue, "HELD_BYTES_MAX", 1)
    monkeypatch.setattr(reviewed_tail, "CATCH_UP_S", 0.01)
    log = MemoryLog(new_cluster(2, is_switched=False))  # so that offsets count the changes
    reviewed = {0: Reviewed(0, 0), 1: Reviewed(3, 0)}
    tail = ReviewedTail(log, {0: 0, 1: 0}, lambda held: reviewed[held.partition], Progress())
    async with contextlib.aclosing(tail.follow()) as fetches, asyncio.timeout(30):
        for offset in range(3):
            for partition in reviewed:
                await log.append(topics.STATE, partition, [NewRecord(None, b"change")])
            assert [part[:3] for part in await anext(fetches)] == [(1, offset, offset + 1)]
        reviewed[0] = Reviewed(3, 0)
        offsets = []
        while len(offsets) < 3:
            offsets += [record.offset for part in await anext(fetches) for record in part.records]
    assert offsets == [0, 1, 2]


async def test_what_all_partitions_have_held_leaves_in_pieces_that_fit_a_unit():
    log = MemoryLog(new_cluster(12, is_switched=False))
    starts = dict.fromkeys(range(12), 0)
    amendment = NewRecord(None, event_header("Amendment") + bytes(300_000), reviewed_header(7))
    for partition in starts:
        await log.append(topics.STATE, partition, [NewRecord(None, bytes(200_000))] * 8)
    reviewed = Reviewed(0, 0)
    progress = Progress()
    tail = ReviewedTail(log, starts, lambda _: reviewed, progress)
    offsets = {partition: [] for partition in starts}
    cursors = dict(starts)
    async with contextlib.aclosing(tail.follow()) as fetches, asyncio.timeout(30):
        fetch = asyncio.ensure_future(anext(fetches))
        await asyncio.sleep(1)
        reviewed = Reviewed(7, 0)
        progress.happened()
        for partition in starts:
            await log.append(topics.STATE, partition, [amendment] * 3)
        while True:
            ranges = await fetch
            assert sum(record.size_bytes for part in ranges for record in part.records) < 1 << 20
            for part in ranges:
                copies = replica_records("ams", part, cursors)
                offsets[part.partition] += [read_origin(copy.headers).offset for copy in copies]
                cursors[part.partition] = part.to_offset
            if set(cursors.values()) == {11}:
                break
            reviewed = Reviewed(11, 11)
            fetch = anext(fetches)

    expected = [*range(7), *[PREVIEW_OFFSET] * 3, *range(7, 11)]
    assert offsets == dict.fromkeys(starts, expected)


def test_a_change_that_copies_the_owners_header_still_waits():
    queue = ReviewQueue(0)
    queue.add(RecordRange(0, 5, 6, [LogRecord(5, 0, None, b"{}", reviewed_header(5))]))
    queue.note_reviewed(Reviewed(5, 0))
    assert not queue.is_ready

    queue.note_reviewed(Reviewed(6, 0))
    assert PREVIEW_OFFSET not in [record.offset for record in queue.take().records]


async def test_without_its_owner_a_log_is_copied_up_to_the_first_record_that_needs_it(sites):
    ams, iad = sites
    for change in ({"add": {"/n": 1}}, {"patch": {"/list": []}}, {"patch": {"/list/0": 1}}):
        await ams.produce(change)
    records = ams.stored(topics.STATE)[-3:]

    assert plain_end(iad.partition.state, "ams", records, None) == records[-1].offset
    assert iad.shown("vm") == VM


@pytest.mark.parametrize("refuser", [0, 1])
@pytest.mark.parametrize("is_patched", [False, True])
@pytest.mark.parametrize("attempts", ["one", "three", "a batch"])
@pytest.mark.parametrize(
    ("accepted", "refused"),
    [
        ({"patch": {"/power": "off"}}, {"/power": "broken"}),
        ({"remove": ["/power"]}, {"/power": "broken"}),
        ({"patch": {"/new": 2}}, {"/new": 9}),
        ({"patch": {"/net/ip": 2}}, {"/net": 9}),
        ({"patch": {"/net": {"ip": 2}}}, {"/net/ip": 9}),
        ({"patch": {"/disks/-": 2}}, {"/disks": []}),
        ({"document": {"power": "off"}}, {"/power": "broken", "/net/ip": 9}),
        ({"document": None}, {"/power": "broken"}),
    ],
)
async def test_a_refused_change_erases_no_concurrent_write(
    sites, refuser, is_patched, attempts, accepted, refused
):
    origin, peer = sites[refuser], sites[1 - refuser]
    if is_patched:
        await origin.produce({"patch": {"/power": "idle", "/net/ip": 5}})
        await sync(sites)
    peer.clock.ahead_ms += 1_000
    await peer.produce(accepted)
    await peer.settle()
    expected = peer.shown("vm")
    change = avro_change(origin.name, {"entity": "vm", "patch": refused | IMPOSSIBLE})
    for size in {"one": [1], "three": [1, 1, 1], "a batch": [3]}[attempts]:
        origin.clock.ahead_ms += 2_000
        await origin.append(batch(*[change] * size))

    assert all(document == expected for document in await ship(origin, peer))
    await peer.restart()
    assert await sync(sites) == expected


async def refuse(site, change, count=1):
    """Write a batch of a change that has an impossible part added."""
    await asyncio.sleep(0.01)
    change = change | {"entity": "vm", "patch": change.get("patch", {}) | IMPOSSIBLE}
    await site.append(batch(*[avro_change(site.name, change)] * count))
    await site.settle()
    assert len(await site.reasons()) == count


@pytest.mark.parametrize("is_put_first", [False, True])
@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize(
    ("earlier", "concurrent", "expected"),
    [
        ({"add": {"/kept": 500}}, {"patch": {"/power": "idle"}}, 500),
        ({"add": {"/kept": 0.1}}, {"add": {"/kept": 0.2}}, 0.3),
        ({"insert": {"/kept": ["a"]}}, {"insert": {"/kept": ["b"]}}, ["a", "b"]),
        ({"concurrent": {"/kept": 1}}, {"patch": {"/power": "idle"}}, [1]),
    ],
)
async def test_a_refused_change_erases_nothing_that_a_put_keeps(
    sites, is_put_first, count, earlier, concurrent, expected
):
    ams, iad = sites
    await write(ams, earlier)
    await sync(sites)
    await write(iad, concurrent)
    steps = [refuse(ams, {"patch": {"/kept": 0}}, count), write(iad, {"document": {"new": 1}})]
    for one in steps[::-1] if is_put_first else steps:
        await one

    assert all(one == {"new": 1, "kept": expected} for one in await ship(ams, iad))
    assert await sync(sites) == {"new": 1, "kept": expected}


@pytest.mark.parametrize("is_stored", [False, True])
async def test_a_new_owner_keeps_a_counter_only_once(sites, is_stored):
    ams, iad = sites
    await write(ams, {"add": {"/n": 500}})
    await sync(sites)
    await iad.partition.snapshot()
    await refuse(ams, {"patch": {"/n": 0}})
    await write(iad, {"document": {}})
    await ship(ams, iad)
    if is_stored:
        await write(iad, {"add": {"/n": 1}})
        await write(iad, {"document": {}})
    else:
        await iad.produce({"add": {"/n": 1}})
    await iad.restart()

    assert await sync(sites) == {"n": 501}


async def test_a_refused_change_revives_no_counter(sites):
    ams, iad = sites
    await write(ams, {"add": {"/n": 500}})
    await sync(sites)
    await refuse(ams, {"patch": {"/n": 0}})
    await write(iad, {"remove": ["/n"]})
    await write(iad, {"document": {}})
    await ship(ams, iad)

    assert await sync(sites) == {}


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize(
    ("accepted", "attempt"),
    [
        ({"discard": {"/keys": ["fired"]}}, {"patch": {"/keys": []}}),
        ({"discard": {"/keys": ["fired"]}}, {"remove": ["/keys"]}),
        ({"discard": {"/keys": ["fired"]}}, {"discard": {"/keys": ["alice"]}}),
        ({"discard": {"/keys": ["fired"]}}, {"insert": {"/keys": ["fired"]}}),
        ({"patch": {"/keys": ["carol", "bob"]}}, {"insert": {"/keys": ["fired"]}}),
        ({"remove": ["/keys"]}, {"insert": {"/keys": ["new"]}}),
    ],
)
async def test_a_refused_change_revives_no_member(sites, count, accepted, attempt):
    ams, iad = sites
    await write(ams, {"insert": {"/keys": ["alice", "fired"]}})
    await sync(sites)
    await write(iad, accepted)
    expected = iad.shown("vm")
    await refuse(ams, attempt, count)

    assert all(document == expected for document in await ship(ams, iad))
    assert await sync(sites) == expected


async def test_the_insert_after_a_refused_one_still_wins(sites):
    ams, iad = sites
    insert = {"entity": "vm", "insert": {"/keys": ["back"]}}
    await write(ams, insert)
    await sync(sites)
    await write(iad, {"discard": {"/keys": ["back"]}})
    changes = (insert | {"patch": IMPOSSIBLE}, insert)
    await ams.append(batch(*(avro_change("ams", one) for one in changes)))
    await ship(ams, iad)

    assert (await sync(sites))["keys"] == ["back"]


async def test_a_member_that_has_not_arrived_is_not_taken_for_discarded(sites):
    ams, iad = sites
    await write(ams, {"insert": {"/keys": ["alice"]}})
    await sync(sites)
    sin = await Site("sin").restart()
    await write(sin, {"insert": {"/keys": ["bob"]}})
    await ship(sin, ams)
    await write(iad, {"insert": {"/keys": ["carol"]}})
    await refuse(ams, {"patch": {"/keys": []}})
    await ship(ams, iad)
    await ship(sin, iad)
    await sin.manager.release(0)

    assert (await sync(sites))["keys"] == ["alice", "bob", "carol"]


async def test_the_write_after_a_refused_change_still_wins(sites):
    ams, iad = sites
    await iad.produce({"patch": {"/power": "off"}})
    ams.clock.ahead_ms += 1_000
    patches = ({"/power": "broken"} | IMPOSSIBLE, {"/power": "last"})
    await ams.append(batch(*(avro_change("ams", {"entity": "vm", "patch": p}) for p in patches)))
    await ship(ams, iad)

    assert (await sync(sites))["power"] == "last"


async def test_an_encrypted_value_is_written_again_in_ciphertext(sites):
    ams, iad = sites
    async with Encryption(ams.log, lambda: [Key("m", bytes(32))], ["patients"]) as keys:

        async def write(site, method, content):
            site.clock.ahead_ms = max(ams.clock.ahead_ms, iad.clock.ahead_ms) + 1_000
            async with StateProducer(
                site.log, region=site.name, name="s", encryption=keys
            ) as states:
                await getattr(states, method)("patients/1", content)

        for site in sites:
            site.options = {"encryption": keys}
            await site.restart()
        await write(ams, "patch", {"/ward": "Surgery", "/disks": []})
        await sync(sites)
        await write(iad, "put", {"ward": "Oncology"})
        await write(ams, "patch", {"/ward": "Refused"} | IMPOSSIBLE)
        await ship(ams, iad)
        await sync(sites)

        assert ams.manager.view.document(ams.partition.entity("patients/1")) == {"ward": "Oncology"}
    assert not any(b"Oncology" in record.value for record in iad.stored(topics.STATE))


async def test_the_type_of_a_refused_change_is_never_shown(sites):
    ams, iad = sites
    await ams.produce({"document": VM}, entity_type="vm")
    await sync(sites)
    for wrong_type in ("host", "disk"):
        await ams.produce({"patch": IMPOSSIBLE}, entity_type=wrong_type)
    refused = ams.stored(topics.STATE)[-2:]
    await ams.manager.apply(topics.STATE, 0, refused)
    assert ams.partition.entity("vm").entity_type == "vm"

    for record in refused:
        await ship(ams, iad, record.offset + 1)
        assert iad.partition.entity("vm").entity_type == "vm"


async def test_a_state_transfer_shows_no_type_of_a_refused_change(sites):
    ams, iad = sites
    await write(ams, {"document": VM}, entity_type="vm")
    await ams.produce({"patch": IMPOSSIBLE}, entity_type="wrong")
    await ams.append(MARK)
    await ams.manager.apply(topics.STATE, 0, ams.stored(topics.STATE)[-2:])
    bucket, units = bucket_of("vm"), asyncio.Queue()
    at_ams = StateTransfers(ams.manager, lambda: None, lambda: Rulebook("ams"), None, None)
    at_iad = StateTransfers(iad.manager, lambda: None, lambda: Rulebook("iad"), None, None)
    giver = StateGiver(at_ams, "iad", OWN_LEVEL, units.put_nowait)
    taker = StateTaker(at_iad, "ams", giver.on_order)
    giver.offer(0, "ams", ams.partition.state.vector["ams"])
    giving = asyncio.ensure_future(giver.run())
    async with asyncio.timeout(30):
        while bucket not in iad.partition.state.buckets_ahead:
            await taker.take(await units.get(), 0)
    giving.cancel()

    assert iad.partition.state.entities["vm"].entity_type == "wrong"
    assert iad.partition.entity("vm").entity_type == "vm"


@pytest.mark.parametrize("packed", [b"", b"\xff\n", b"[1]\n", b'["1", {}]\n'])
def test_a_malformed_preview_of_a_transfer_is_refused(packed):
    with pytest.raises(MalformedEventError):
        PackedPreview.decode(packed)


@pytest.mark.parametrize("path", ["/power", "/disks"])
async def test_a_write_between_a_change_and_its_previewed_amendment_is_not_erased(sites, path):
    ams, iad = sites
    await iad.produce({"patch": {"/disks/-": 1}})
    iad.clock.ahead_ms += 1_000
    await iad.produce({"patch": {path: ["new"]}})
    await ship(iad, ams, iad.stored(topics.STATE)[-1].offset)
    expected = iad.shown("vm")
    ams.clock.ahead_ms += 2_000
    await ams.produce({"patch": {path: []} | IMPOSSIBLE})
    await ship(ams, iad)

    assert await sync(sites) == expected


async def test_a_previewed_value_that_a_third_region_has_replaced_is_not_written_again(sites):
    ams, iad = sites
    sin = await Site("sin").restart()
    await lose_origin_after({"patch": {"/disks/-": 1}}, iad, ams)
    sin.clock.ahead_ms += 1_000
    await sin.produce({"patch": {"/disks": [2]}})
    await ship(sin, ams)
    await sin.manager.release(0)
    ams.clock.ahead_ms += 2_000
    await ams.produce({"patch": {"/disks": []} | IMPOSSIBLE})
    await ship(ams, iad)
    await ship(iad, ams)

    assert ams.shown("vm")["disks"] == [2]


async def test_a_preview_from_a_snapshot_still_saves_a_concurrent_write(sites):
    ams, iad = sites
    await iad.produce({"patch": {"/power": "off"}})
    ams.clock.ahead_ms += 1_000
    await ams.produce({"patch": {"/power": "broken"} | IMPOSSIBLE})
    await ams.settle()
    change, amendment = ams.stored(topics.STATE)[-2:]
    cursor = iad.partition.replicas.cursor("ams")
    await iad.take(ams, RecordRange(0, cursor, cursor, [as_preview(amendment, change.offset)]))
    await iad.partition.snapshot()
    await iad.partition.replicas.append("ams", RecordRange(0, cursor, change.offset + 1, [change]))
    await iad.restart()

    assert (await sync(sites))["power"] == "off"


async def test_a_member_is_discarded_again_after_a_previewed_discard_was_replaced(sites):
    ams, iad = sites
    await ams.produce({"document": {"tags": ["x"]}})
    await lose_origin_after({"discard": {"/tags": ["x"]}}, ams, iad)
    for change in ({"document": {"tags": ["x"]}}, {"discard": {"/tags": ["x"]}}):
        iad.clock.ahead_ms += 5
        await iad.produce(change)
        await iad.settle()
        await iad.partition.amender.amend()  # which leaves only the preview in the overlay

    assert iad.shown("vm") == await sync(sites) == {"tags": []}


async def test_a_verdict_waits_for_one_request_of_dead_letters(sites, monkeypatch):
    ams, _ = sites
    await ams.append(batch(*[avro_change("ams", {"entity": "vm", "patch": IMPOSSIBLE})] * 20))
    append = AsyncMock(wraps=ams.log.append)
    monkeypatch.setattr(ams.log, "append", append)
    await ams.settle()

    assert [call.args[0] for call in append.await_args_list] == [topics.DEADLETTER]
    assert len(await ams.reasons()) == 20


def test_a_range_that_repeats_held_records_is_shipped_without_them():
    records = [LogRecord(offset, 0, None, b"{}", ()) for offset in range(4)]
    queue = ReviewQueue(0)
    queue.add(RecordRange(0, 0, 3, records[:3]))
    queue.add(RecordRange(0, 1, 4, records[1:]))
    queue.note_reviewed(Reviewed(4, 0))

    assert queue.take() == RecordRange(0, 0, 4, records)
