"""How much of a backlog goes into one transaction, when the source has no node."""

import asyncio
from types import SimpleNamespace

import pytest

from connectors.kafka.protocol.requests import EndTxn, Produce
from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryLog
from streams.mirror.routes.direct import DirectSource
from streams.mirror.rules.rule import Rule
from streams.mirror.source.shipper import LOCAL_WINDOW_BYTES_MAX
from streams.mirror.target.committer import REQUEST_BYTES
from tests.harness.simulated.broker import FakeBroker
from tests.harness.simulated.thin_source import ThinSource
from tests.harness.waiting import pause_s

RECORD = NewRecord(None, bytes(900_000), (), 1)
RECORD_COUNT = 120
WINDOW_BYTES = 8 << 20


async def largest_writes(sessions, partition_count, bytes_per_s, **settings):
    """Copy a backlog to a broker of this rate; returns its largest request and transaction."""
    broker, transactions = FakeBroker(sessions.west), [[]]
    broker.bytes_per_s, send = bytes_per_s, broker.send

    async def note_and_send(address, request, lane):
        if isinstance(request, Produce):
            transactions[-1].append(sum(map(len, request.parts)))
        elif isinstance(request, EndTxn):
            transactions.append([])
        return await send(address, request, lane)

    broker.send = note_and_send
    sessions.east.create(TopicSpec("bulk", partition_count))
    for number in range(RECORD_COUNT):
        sessions.east.append("bulk", number % partition_count, RECORD)
    rules, log = [Rule("east", "bulk")], lambda cluster: broker.attach(MemoryLog(cluster))
    sessions.target = sessions.start("west", rules, log=log, window_bytes=WINDOW_BYTES, **settings)
    source_log = ThinSource(sessions.east, 1e10).attach(MemoryLog(sessions.east))
    sessions.run(DirectSource(sessions.target, "east", source_log, "west.").run(), sessions.target)
    await pause_s(5)
    async with asyncio.timeout(60):
        while sessions.row("bulk")["records"] < RECORD_COUNT:
            await pause_s(1)
    return SimpleNamespace(
        request_bytes=max(size for sizes in transactions for size in sizes),
        transaction_bytes=max(map(sum, transactions)),
    )


@pytest.mark.long
async def test_a_fast_target_gets_large_transactions(sessions):
    largest = await largest_writes(sessions, 4, 2e8)
    assert 2 * WINDOW_BYTES < largest.transaction_bytes < 0.6 * LOCAL_WINDOW_BYTES_MAX


@pytest.mark.long
async def test_a_window_that_was_set_does_not_grow(sessions):
    largest = await largest_writes(sessions, 4, 2e8, adapts_window=False)
    assert largest.transaction_bytes < 1.2 * WINDOW_BYTES


async def test_many_partitions_do_not_make_a_larger_request(sessions):
    largest = await largest_writes(sessions, 30, 2e8)
    assert largest.request_bytes < 1.2 * REQUEST_BYTES
