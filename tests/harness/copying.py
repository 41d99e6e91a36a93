"""Copy batches with a log's writer, as a mirror does."""

from connectors.batches.record_batch import rebuilt
from connectors.log import Append, LogRecord, NewRecord
from tests.harness.clusters import flat, take


def source_records(count):
    return [LogRecord(100 + n, 10**12 + n, b"key", b"%d" % n, ()) for n in range(count)]


def in_batches(records, size):
    groups = [records[at : at + size] for at in range(0, len(records), size)]
    return [rebuilt(group, group[-1].offset + 1) for group in groups]


async def copy(writer, topic, batches, topic_id=""):
    """Copy to partition 0 until all is written or one is refused; checkpoints go to partition 1."""
    results = []
    while batches and not (results and results[-1].refused):
        results += await writer.append_some(
            [Append(topic, 0, batches=batches, topic_id=topic_id)],
            [(topic, 1)],
            lambda written: [[NewRecord(b"at", f"{written[0].resume_offset}".encode())]],
        )
        batches = results[-1].rest
    return results


async def stored(log, topic, results):
    end = max(result.end.offset for result in results if result.end)
    return flat(await take(log, topic, {0: 0}, {0: end}))
