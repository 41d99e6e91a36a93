"""Forwarding by request and answer, for neighbours on a release without subscriptions."""

import asyncio
from typing import Final

import zstandard

from connectors.log import RecordRange
from connectors.retries import Retries
from schemas.errors import BadUnitError, MalformedMessageError
from schemas.registry import Record
from streams import topics
from streams.links.channel import Port
from streams.state.gossip.exchange import Exchange
from streams.state.gossip.receiving.subscriber import Subscriber
from streams.state.gossip.routes import OriginPartition
from streams.state.gossip.subscription import Obstacle, Subscription, by_origin
from streams.state.partitions.manager import PartitionManager
from streams.state.records.replication import decode_batch, encode_batch
from transport.frame import FrameType

RECORDS_MAX: Final = 4_000  # read for one answer, of all origins
ANSWER_BYTES: Final = 1 << 20
RAW_BYTES_MAX: Final = 2 * (ANSWER_BYTES + topics.SHIPPED_BYTES_MAX)  # one large record, too
POLL_S: Final = 1.0
UNKNOWN: Final = -1  # on the wire: the first request has no position in the neighbour's topic


class RelaySource:
    """Answers `RelayRequest`s from our replica topic."""

    def __init__(self, exchange: Exchange, port: Port) -> None:
        self._exchange = exchange
        self._log = exchange.log
        self._port = port
        self._requests: asyncio.Queue[Record] = asyncio.Queue()

    def on_request(self, request: Record) -> None:
        """Take a `RelayRequest`."""
        self._requests.put_nowait(request)

    async def run(self) -> None:
        """Answer, until cancelled."""
        retries = Retries("gossip.read_failed", peer=self._port.peer)
        while True:
            request = await self._requests.get()
            ranges: list[RecordRange] = []
            places = {position["partition"]: UNKNOWN for position in request["positions"]}
            with retries.occasion():  # the peer asks again
                ranges, places = await self._read(request["origin"], request["positions"])
                retries.clear()
            answer = {
                "origin": request["origin"],
                "places": [{"partition": p, "place": place} for p, place in places.items()],
                "batch": zstandard.compress(encode_batch(ranges, topics.SHIPPED_BYTES_MAX)),
            }
            self._port.send(FrameType.RELAY, answer)

    async def _read(
        self, origin: str, positions: list[Record]
    ) -> tuple[list[RecordRange], dict[int, int]]:
        """Return the next ranges, and where to go on in our topic."""
        offsets = {p["partition"]: p["offset"] for p in positions}
        places = {p["partition"]: p["place"] for p in positions}
        if times_ms := {p["partition"]: p["since_ms"] for p in positions if p["place"] < 0}:
            places |= await self._log.offsets_at(topics.REPLICA, times_ms)
        ends = await self._log.end_offsets(topics.REPLICA, list(places))
        await self._exchange.settings.lease.renew()
        policy = self._exchange.policy(origin, self._port.peer)
        ranges, room = [], ANSWER_BYTES
        for partition, place in places.items():
            end = min(ends[partition], place + RECORDS_MAX)
            if place >= end or room <= 0:
                continue
            stored = await self._log.read(topics.REPLICA, partition, place, end)
            copies = []
            for copy in by_origin(stored.records).get(origin, ()):
                if room <= 0:
                    end = copy.position
                    break
                if copy.record.offset >= offsets[partition]:
                    copies.append(copy)
                    room -= copy.record.size_bytes
            subscription = Subscription(origin, partition, partition, offsets[partition], place)
            subscription.reads_switches = False  # every release that polls is older
            part = subscription.take(copies, end, policy)
            places[partition] = subscription.position
            ranges += [part] if part.records else []
        return policy.residency.withhold(ranges, self._port.peer)[0], places


class RelayTarget:
    """Polls a neighbour for the logs that are routed through it."""

    def __init__(self, partitions: PartitionManager, subscriber: Subscriber, port: Port) -> None:
        self._partitions = partitions
        self._subscriber = subscriber
        self._port = port
        self._answers: asyncio.Queue[Record] = asyncio.Queue(1)
        self._places: dict[OriginPartition, int] = {}

    def on_answer(self, answer: Record) -> None:
        """Take a `RelayAnswer`."""
        if self._answers.empty():
            self._answers.put_nowait(answer)

    async def run(self) -> None:
        """Poll until cancelled."""
        while True:
            self._places = {
                key: self._places.get(key, UNKNOWN) for key in self._subscriber.wanted()
            }
            origins = sorted({key.origin for key in self._places})
            if not sum([await self._poll(origin) for origin in origins]):
                await asyncio.sleep(POLL_S)

    async def _poll(self, origin: str) -> int:
        """Ask once; returns how many records were new."""
        positions = [
            {
                "partition": partition,
                "offset": offset,
                "since_ms": self._partitions.get(partition).state.heard_ms.get(origin, 0),
                "place": self._places[key],
            }
            for partition, offset in self._partitions.cursors(origin).items()
            if (key := OriginPartition(origin, partition)) in self._places
        ]
        self._port.send(FrameType.RELAY, {"origin": origin, "positions": positions})
        answer = await self._answers.get()
        if answer["origin"] != origin:
            raise MalformedMessageError(f"a RelayAnswer of {answer['origin']}, not of {origin}")
        self._places |= {
            OriginPartition(origin, p["partition"]): p["place"] for p in answer["places"]
        }
        try:
            raw = zstandard.decompress(answer["batch"], max_output_size=RAW_BYTES_MAX)
        except zstandard.ZstdError as error:
            raise MalformedMessageError(f"RelayAnswer: {error}") from error
        count = 0
        for part in decode_batch(raw):
            await self._subscriber.on_forwarded(origin, part)
            try:
                count += await append_shielded(self._partitions, origin, part)
            except BadUnitError:
                reason = f"{self._port.peer} {Obstacle.MISSING.value}"
                self._subscriber.refuse(OriginPartition(origin, part.partition), reason)
        return count


async def append_shielded(partitions: PartitionManager, origin: str, part: RecordRange) -> int:
    """Append a range even if we are cancelled meanwhile: else the next route would repeat it."""
    task = asyncio.ensure_future(partitions.get(part.partition).append_replica(origin, part))
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.gather(task, return_exceptions=True)
        raise
