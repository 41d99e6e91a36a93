"""A backlog in gzip is compressed again beside the event loop, and keeps its order."""

import asyncio
import itertools

import deflate
import pytest
from greenlet import getcurrent

from connectors.batches.compression import GZIP
from connectors.batches.record_batch import read_header, rebuilt
from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryLog
from streams.mirror.routes.direct import DirectSource
from streams.mirror.rules.rule import Rule
from streams.mirror.target.copier import Copier
from tests.harness.simulated.thin_source import ThinSource
from tests.harness.waiting import pause_s

RECORD_COUNT = 600


class GzipSource(ThinSource):
    def __init__(self, cluster):
        super().__init__(cluster, 1e9)
        self._batch = lambda tp, at: rebuilt(cluster.read(*tp, at, at + 1).records, at + 1, GZIP)


@pytest.fixture
async def compressed_on_loop(monkeypatch):
    """Note the sizes that are compressed on the loop. Threads take turns at being slow."""
    sizes, on_loop, compress = [], getcurrent(), deflate.gzip_compress
    asyncio.get_running_loop().thread_delay_s = itertools.cycle((0.3, 0, 0.01)).__next__

    def note_and_compress(plain, level):
        if getcurrent() is on_loop:
            sizes.append(len(plain))
        return compress(plain, level)

    monkeypatch.setattr(deflate, "gzip_compress", note_and_compress)
    return sizes


@pytest.mark.parametrize("is_linked", [False, True], ids=["direct", "linked"])
async def test_small_batches_are_joined_beside_the_loop(
    sessions, compressed_on_loop, monkeypatch, is_linked
):
    record_counts, on_range = [], Copier.on_range

    def note_and_take(copier, partition, part):
        record_counts.extend(read_header(batch).record_count for batch in part.batches)
        on_range(copier, partition, part)

    def write(number):
        numbers = b"".join(b"%d," % (n * 7_919 % 10_007) for n in range(number, number + 900))
        sessions.east.append("bulk", 0, NewRecord(b"%d" % number, numbers, (), 1))

    monkeypatch.setattr(Copier, "on_range", note_and_take)
    sessions.east.create(TopicSpec("bulk", 1))
    for number in range(RECORD_COUNT):
        write(number)
    target = sessions.target = sessions.start("west", [Rule("east", "bulk")])
    source_log = GzipSource(sessions.east).attach(MemoryLog(sessions.east))
    if is_linked:
        sessions.link(sessions.start("east", log=lambda _: source_log), target)
    else:
        sessions.run(DirectSource(target, "east", source_log, "west.").run(), target)
    for number in range(RECORD_COUNT, RECORD_COUNT + 200):  # small units follow the large ones
        write(number)
        await pause_s(0.05)

    assert (await sessions.settled("bulk"))["state"] == "up"
    assert sessions.west.values("east.bulk") == sessions.east.values("bulk")
    assert max(record_counts) > 20
    assert max(compressed_on_loop, default=0) < 70_000
