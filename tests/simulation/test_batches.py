"""However the consumer cuts a log into batches, a partition ends the same."""

import asyncio
from random import Random

import pytest

from connectors.log import NewRecord
from schemas.amendments import SWITCH
from schemas.field_writes import add_to_field
from schemas.registry import MAGIC
from streams.state.records.replication import Origin, origin_headers
from streams.topics import APPLIED, DEADLETTER, REPLICA, STATE
from tests.harness.events import APPENDED_MS, batch, delete, event, patch, put
from tests.harness.memory_region import MemoryRegion, new_cluster

NEWER_SCHEMA = MAGIC + bytes(8)


def random_value(dice, region):
    def change():
        entity = f"vm-{dice.randrange(4)}"
        makers = (
            lambda: put(entity, f'{{"n":{dice.randrange(9)}}}', origin_region=region),
            lambda: put(entity, "no JSON", origin_region=region),
            lambda: patch(entity, add_to_field("/count", 1), origin_region=region),
            lambda: delete(entity, origin_region=region),
        )
        return dice.choices(makers, (6, 1, 6, 1))[0]()

    return dice.choices((event(change()), batch(change(), change()), b"junk"), (12, 3, 1))[0]


def filled_cluster(seed):
    """Our log has aborted stretches; the replica topic has two origins, and faults."""
    dice, cluster = Random(seed), new_cluster(1, clock=lambda: APPENDED_MS)
    offsets = {"iad": 0, "sin": 0}
    for number in range(120):
        value = NEWER_SCHEMA if seed % 3 == 0 and number == 100 else random_value(dice, "ams")
        cluster.append(STATE, 0, NewRecord(None, value), is_aborted=dice.random() < 0.2)
        region = dice.choices([*offsets], (4, 1))[0]
        offsets[region] += dice.choices((1, 0), (9, 1))[0]
        headers = origin_headers(Origin(region, 0, offsets[region])) if number % 25 else ()
        value = SWITCH if seed % 2 and offsets[region] == 1 else random_value(dice, region)
        value = NEWER_SCHEMA if seed % 5 == 0 and number == 90 else value
        cluster.append(REPLICA, 0, NewRecord(None, value, headers, APPENDED_MS + number))
    return cluster


async def outcome(seed, batch_size):
    ams = MemoryRegion("ams", new_cluster(1, clock=lambda: APPENDED_MS))
    await ams.manager.recover_all()
    watched = set()
    ams.manager.view.watchers.add(lambda entities: watched.update(e.entity_id for e in entities))
    source, dice = filled_cluster(seed), Random(seed)
    for topic in APPLIED:
        records = source.read(topic, 0, 0, 120).records
        by_offset = {record.offset: record for record in records}
        for offset in range(120):
            _, time_ms, key, value, headers = by_offset.get(offset, records[0])
            record = NewRecord(key, value, headers, time_ms)
            ams.cluster.append(topic, 0, record, is_aborted=offset not in by_offset)
        for delivered in (records[:40], records[45:70], records[60:]):  # a hole, and a step back
            gap_from = delivered[0].offset
            while portion := delivered[: batch_size(dice)]:
                await ams.manager.apply(topic, 0, portion, gap_from=gap_from)
                gap_from = portion[-1].offset + 1
                del delivered[: len(portion)]
    owned, context = ams.manager.get(0), ams.manager.context
    letters = [record.key for record in ams.stored(DEADLETTER)]
    return {
        "entities": {name: ams.shown(name) for name in owned.state.entities},
        "fingerprint": owned.state.fingerprint,
        "vector": owned.state.vector,
        "positions": dict(owned.positions),
        "pauses": {topic: pause.origin for topic, pause in owned.pauses.items()},
        "cursors": [owned.replicas.cursor(region) for region in ("iad", "sin")],
        "last records": dict(owned.last_records),
        "counts": (context.changes, context.duplicates, context.visible_ms.count),
        # Each topic's are in order, and the two topics have no order between them.
        "letters": sorted(letters, key=lambda key: key.partition(b"/")[0]),
        "watched": watched,
    }


@pytest.mark.parametrize("seed", range(15))
async def test_batches_give_what_single_records_do(seed):
    singly = await outcome(seed, lambda _: 1)

    assert await outcome(seed, lambda dice: dice.randint(1, 30)) == singly
    assert await outcome(seed, lambda _: 1_000) == singly
    assert singly["letters"]
    assert len(singly["pauses"]) >= (seed % 5 == 0)


@pytest.mark.parametrize("gap_from", [2, None], ids=["delivered", "replayed"])
async def test_a_pause_that_another_task_ends_leaves_no_hole(gap_from):
    """A snapshot ends the pause after a transfer, while later records are being passed over."""
    ams = MemoryRegion("ams", new_cluster(1, clock=lambda: APPENDED_MS))
    ams.cluster.append(STATE, 0, NewRecord(None, SWITCH))
    await ams.manager.recover_all()
    owned, context = ams.manager.get(0), ams.manager.context
    for offset in range(6):
        add = event(patch("vm", add_to_field("/count", 1), origin_region="iad"))
        headers = origin_headers(Origin("iad", 0, offset))
        ams.cluster.append(
            REPLICA, 0, NewRecord(None, NEWER_SCHEMA if offset == 1 else add, headers)
        )
    records = ams.cluster.read(REPLICA, 0, 0, 6).records
    await ams.manager.apply(REPLICA, 0, records[:2], gap_from=0)
    assert REPLICA in owned.pauses

    def slow(call, seconds):
        async def after_a_while(*arguments):
            await asyncio.sleep(seconds)
            return await call(*arguments)

        return after_a_while

    async def end_pause():
        await asyncio.sleep(2.5)
        owned.state.reach({"iad": 2})
        context.log.end_offsets = slow(context.log.end_offsets, 10)
        await owned.snapshot()

    async def pass_over():
        if gap_from is None:
            await owned._applier.replay(REPLICA, 6)
        else:
            await ams.manager.apply(REPLICA, 0, records[2:], gap_from=gap_from)

    context.log_ends.high_watermark_after = slow(context.log_ends.high_watermark_after, 1)
    await asyncio.gather(pass_over(), end_pause())

    assert ams.shown("vm") == {"count": 5}
