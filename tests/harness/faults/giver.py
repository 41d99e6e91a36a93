"""A sending process to be killed: its log is the same in every life.

python -m tests.harness.faults.giver ADDRESS COUNT STREAMS BYTES_PER_S
"""

import asyncio
import sys
from random import Random

from connectors.log import NewRecord
from streams import topics
from streams.links.io.outbound_settings import PeerLinks
from streams.links.shaping import Shape
from tests.harness.links import PARTITION_COUNT, Region, shipping
from tests.harness.memory_region import new_cluster
from transport.aio.stream_pool import StreamSettings

VALUE_BYTES = 2_000
# Other append times after a kill would look like a Kafka restored from a backup.
APPENDED_MS = 1_790_000_000_000


def record(partition: int, number: int) -> NewRecord:
    """Return a record that its place decides, and that does not shrink."""
    key = b"%d/%d" % (partition, number)
    # A low first byte may announce a schema id, and such a value crosses no link.
    return NewRecord(key, b"\xff" + Random(key).randbytes(VALUE_BYTES - 1))


async def give(address: str, count: int, streams: int, bytes_per_s: float) -> None:
    """Ship the log until the process is killed."""
    ams = Region("ams", new_cluster(clock=lambda: APPENDED_MS, is_switched=False))
    for partition in range(PARTITION_COUNT):
        records = [record(partition, number) for number in range(count)]
        await ams.log.append(topics.STATE, partition, records)
    links = PeerLinks(Shape(bytes_per_s or None))
    async with shipping(ams, "iad", address, links=links, streams=StreamSettings(count=streams)):
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(give(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), float(sys.argv[4])))
