"""How much of a backlog a fetch asks for, and on which connection."""

import pytest

from connectors.batches.record_batch import build_batch, scan_fetch
from connectors.kafka.consumer.backlog import Backlog, BatchSizes, plan_rounds
from connectors.kafka.consumer.batch_reader import ReaderOptions
from connectors.kernel.selection import KERNEL_NAME, KernelName
from connectors.log import NewRecord

MB = 1_000_000


def planned_partitions(sizes_mb, connection_count):
    sizes = BatchSizes(last_bytes=16_000, bytes_per_offset=1_000)
    backlogs = {("t", n): Backlog(mb * 1_000, sizes) for n, mb in enumerate(sizes_mb)}
    rounds = plan_rounds(backlogs, connection_count, 4 * MB, MB, trip_bytes=MB)
    return [[number for _, number in limits] for limits in rounds]


@pytest.mark.parametrize(
    ("connection_count", "partitions"),
    [
        (0, []),
        (1, [[0, 1, 2, 3]]),
        (2, [[0, 1, 2], [3, 4]]),
        (4, [[0, 1], [2], [3], [4]]),
        (8, [[0], [1], [2], [3], [4]]),
    ],
)
def test_no_connection_is_idle_while_another_has_several_partitions(connection_count, partitions):
    assert planned_partitions([100] * 5, connection_count) == partitions


def test_partitions_near_their_end_go_first():
    assert planned_partitions([100, 100, 100, 100, 100, 2, 1], 1) == [[6, 5, 0, 1]]


@pytest.mark.skipif(KERNEL_NAME is not KernelName.COMPILED, reason="only it joins such batches")
@pytest.mark.parametrize("record_bytes", [100, 1_000])
def test_a_full_fetch_of_default_batches_leaves_no_small_rest(record_bytes):
    fetch_bytes, count = ReaderOptions().fetch_bytes, 15_000 // record_bytes
    batch = build_batch([NewRecord(None, bytes(record_bytes), (), 1)] * count)
    offsets = range(0, (fetch_bytes // len(batch) + 1) * count, count)
    log = b"".join(offset.to_bytes(8) + batch[8:] for offset in offsets)

    sizes = [*map(len, scan_fetch(log[:fetch_bytes], 0, ()).batches)]

    assert min(sizes) > 0.9 * max(sizes) > 50 * len(batch)
