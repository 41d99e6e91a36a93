"""A source broker behind a thin line in virtual time, for the product's own reader.

    log = ThinSource(cluster, 64_000).attach(MemoryLog(cluster))

As Kafka does, it sends the first batch whole, and cuts the others at the limits. It grants no
sessions. Connections share the line packet by packet.
"""

import asyncio
import math
from collections import Counter
from functools import cache

from connectors.batches.record_batch import rebuilt
from connectors.kafka.consumer.batch_reader import KafkaBatchReader
from connectors.kafka.protocol.fetch import _REQUEST, Fetch, FetchResponse, PartitionData
from connectors.stalls import PROGRESS
from tests.harness.simulated.broker import FakeBroker

PACKET_BYTES = 8_000
PARTITION_BYTES = 40  # of a response, beside its records


class ThinSource(FakeBroker):
    """Each record is a batch. The next response on a connection in `stalled` is late."""

    def __init__(self, cluster, bytes_per_s, round_trip_s=0.001):
        super().__init__(cluster)
        self.bytes_per_s = bytes_per_s
        self.least_response_s = self.tcp_round_trip_s = round_trip_s
        self.stalled, self.replaced = set(), []
        self.out_of_order = Counter()  # packets, by connection
        self.connection_bytes_per_s = math.inf  # as random loss limits CUBIC
        self.lanes = set()  # those that have fetched
        self._line = asyncio.Lock()
        self._batch = cache(lambda tp, at: rebuilt(cluster.read(*tp, at, at + 1).records, at + 1))

    def attach(self, log):
        log.open_batches = self.open_batches
        return log

    async def open_batches(self, **_):
        reader = KafkaBatchReader({}, pool=self)
        reader.start()
        return reader

    def replace(self, _address, lane):
        self.replaced.append(lane)

    def out_of_order_packets(self, _address, lane):
        return self.out_of_order[lane]

    def take(self):
        return self._client()

    async def give_back(self, _cluster):
        """It has no connections."""

    async def send(self, address, request, lane, on_bytes=None):
        if not isinstance(request, Fetch):
            return await super().send(address, request, lane)
        self.lanes.add(lane)
        await asyncio.sleep(self.least_response_s)
        for _ in range(request.wait_ms // 50):
            if any(self.cluster.bounds(f[:2])[1] > f.offset for f in request.partitions):
                break
            await asyncio.sleep(0.05)
        partitions = dict(self._respond(request))
        size = sum(PARTITION_BYTES + len(data.records) for data in partitions.values())
        on_bytes(0)
        if lane in self.stalled:
            self.stalled.remove(lane)
            await asyncio.sleep(3 * self.least_response_s)
        for sent in range(0, size, PACKET_BYTES):
            async with self._line:
                await asyncio.sleep(min(PACKET_BYTES, size - sent) / self.bytes_per_s)
            if self.connection_bytes_per_s < math.inf:
                await asyncio.sleep(PACKET_BYTES / self.connection_bytes_per_s)
                self.out_of_order[lane] += 1
            on_bytes(min(PACKET_BYTES, size - sent))
            if sent > self.bytes_per_s / 2:
                PROGRESS.get()(self.bytes_per_s)
        return FetchResponse(0, 0, partitions)

    def _respond(self, request):
        room, is_first = _REQUEST.unpack(request._head)[3], True
        for fetch in request.partitions:
            tp, limit, data = fetch[:2], min(room, fetch.bytes_max), b""
            _, stable, end, _ = self.cluster.bounds(tp)
            for offset in range(fetch.offset, stable):
                batch = self._batch(tp, offset)
                if not data and len(batch) > limit:
                    limit = len(batch) if is_first else 0
                data += batch[: limit - len(data)]
                if len(data) == limit:
                    break
            room, is_first = max(0, room - len(data)), is_first and not data
            yield tp, PartitionData(0, end, stable, [], data, None)
