"""Baselines of a node at work: made of the log's last records, kept, sent to peers, taken in.

A record of `dwcp.baselines` (compacted, by name) is a `Baseline`. What we make stands there against
the one before; a peer gets it whole.
"""

import asyncio
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

import structlog

from connectors.log import Log, NewRecord
from connectors.records import records_until
from connectors.retries import Retries
from connectors.supervisor import in_module
from schemas.errors import BadUnitError, EventError
from schemas.registry import Record, decode_event, encode_event
from streams import topics
from streams.links.baselines import POSTED, Chain, Directory, name_bytes, train
from streams.links.io.outbound_settings import OutboundSettings, PeerLinks

log = structlog.get_logger(__name__)

_SAMPLED_RECORDS: Final = 100  # of each partition, the last
_SAMPLED_BYTES: Final = 65_536  # of each record


@dataclass(frozen=True, slots=True)
class BaselineSettings:
    """Limits.

    Attributes:
        size_bytes: Of one baseline.
        memory_bytes: Of every region's baselines here.
        chain_max: Differences after a whole baseline.
    """

    size_bytes: int = 100 << 10
    memory_bytes: int = 16 << 20
    chain_max: int = 10


class Baselines:
    """What one node makes and holds.

    Args:
        region: Ours.
        node: Our name.
        log_: The region's log.
        senders: Whose peers get what we make.
        settings: Limits.

    Attributes:
        directory: What is held.
        made_count: How many this node has made since it started.
    """

    def __init__(
        self,
        region: str,
        node: str,
        log_: Log,
        senders: Sequence[OutboundSettings],
        settings: BaselineSettings,
    ) -> None:
        self._region = region
        self._log = log_
        self._senders = senders
        self._settings = settings
        self.directory = Directory(settings.memory_bytes)
        self.made_count = 0
        self._chain = Chain(region, node, settings.chain_max)
        self._ends: dict[int, int] = {}  # of our log, when the newest one was made
        self._posted: NewRecord | None = None  # used in place of trained ones
        self._links: dict[str, PeerLinks] = {}  # by peer; kept while it has left
        self._retries = Retries("baseline.not_made", is_optional=True)
        self._append_retries = Retries("baseline.not_kept", on=Exception, is_optional=True)
        self._making = asyncio.Lock()
        self._tasks: set[asyncio.Task[None]] = set()

    def on_record(self, key: bytes, value: bytes | None) -> None:
        """Learn what stands in the topic: of us, of other nodes of our region, of peers."""
        if value is None:
            self.directory.forget(int.from_bytes(key, "big"))
            if self._posted is not None and self._posted.key == key:
                self._drop_posted()
            return
        try:
            name, record = decode_event(value)
            if name == "Baseline":
                self.directory.take(record)
                if record["region"] == self._region and POSTED in record["node"]:
                    self._posted = NewRecord(key, value)
                    self._offer(int.from_bytes(key, "big"), value)
        except (EventError, BadUnitError) as error:
            log.warning("baseline.unreadable", error=str(error))

    async def make(self) -> dict[str, Any]:
        """Make a baseline now, unless nothing was written since the last."""
        async with self._making:
            if (posted := self._posted) is not None:
                await self._append([posted])  # outlives the topic's retention, reaches new peers
                return {"baseline": (posted.key or b"").hex()}
            with self._retries.occasion():  # the next interval tries again
                await self._make()
            name = self._chain.newest.name
            return {"baseline": f"{name:016x}" if name else None}

    async def post(self, baseline_id: str, content: bytes) -> dict[str, Any]:
        """Make a service's bytes the baseline of all nodes of the region; raises LogError."""
        chain = Chain(self._region, f"{self._chain.node}{POSTED}{baseline_id}")
        record, _ = await asyncio.to_thread(chain.add, content, time.time_ns() // 1_000_000)
        key, value = record["name"], encode_event("Baseline", record)
        async with self._making:
            records = [NewRecord(key, value)]
            if self._posted is not None and self._posted.key != key:
                records.append(NewRecord(self._posted.key, None))
            await self._log.append(topics.BASELINES, 0, records)
            self.on_record(key, value)
            self.made_count += 1
        return {"baseline": key.hex(), "id": baseline_id, "bytes": len(content)}

    async def withdraw(self) -> None:
        """Go back from a posted baseline to trained ones; raises LogError."""
        async with self._making:
            if self._posted is not None:
                await self._log.append(topics.BASELINES, 0, [NewRecord(self._posted.key, None)])
                self._drop_posted()

    def baseline(self, sender: OutboundSettings) -> bytes:
        """Return the newest one that the peer has; empty: none."""
        links, before = sender.links, self._links.get(sender.status.peer)
        if links is not before:  # the peer has joined, or come back
            self._links[sender.status.peer] = links
            links.taken = links.taken or (before.taken if before else 0)
            if (posted := self._posted) is not None:
                links.offer_baseline(int.from_bytes(posted.key or b""), posted.value or b"")
        return self.directory.find(sender.links.taken) or b""

    def on_baseline(self, region: str, value: bytes) -> None:
        """Take in what a peer made."""
        try:
            record = _own_baseline(value, region)
            self.directory.take(record)
        except (EventError, BadUnitError) as error:
            log.warning("baseline.refused", peer=region, error=str(error))
            return
        task = asyncio.ensure_future(self._append([NewRecord(record["name"], value)]))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def to_json(self) -> dict[str, Any]:
        """Return what is held."""
        return {"made": self.made_count, "held": self.directory.to_json()}

    async def _make(self) -> None:
        starts = await self._log.start_offsets(topics.STATE)
        ends = await self._log.end_offsets(topics.STATE)
        if ends == self._ends:
            return
        last = {p: max(starts[p], end - _SAMPLED_RECORDS) for p, end in ends.items()}
        values = [
            record.value[:_SAMPLED_BYTES]
            async for _, record in records_until(self._log, topics.STATE, last, ends)
            if record.value and all(s.residency.is_free(record) for s in self._senders)
        ]
        content = await asyncio.to_thread(train, values, self._settings.size_bytes)
        if content and content != self._chain.newest.content:
            await self._publish(content, time.time_ns() // 1_000_000)
        self._ends = ends

    async def _publish(self, content: bytes, now_ms: int) -> None:
        chain = self._chain
        record, pruned = await asyncio.to_thread(chain.add, content, now_ms)
        whole = record if not record["base"] else await asyncio.to_thread(chain.whole, now_ms)
        self.directory.take(whole)
        self.made_count += 1
        gone = [NewRecord(name_bytes(name), None) for name in pruned]
        await self._append([NewRecord(record["name"], encode_event("Baseline", record)), *gone])
        self._offer(chain.newest.name, encode_event("Baseline", whole))

    def _offer(self, name: int, value: bytes) -> None:
        for links in {sender.links for sender in self._senders}:
            links.offer_baseline(name, value)

    def _drop_posted(self) -> None:
        self._posted, self._ends = None, {}
        self._chain = Chain(self._region, self._chain.node, self._settings.chain_max)

    async def _append(self, records: list[NewRecord]) -> None:
        with in_module("encoding"), self._append_retries.occasion():  # the next one replaces it
            await self._log.append(topics.BASELINES, 0, records)


def _own_baseline(value: bytes, region: str) -> Record:
    name, record = decode_event(value)
    if name != "Baseline" or record["region"] != region:
        raise BadUnitError(f"{name} from {region} is no baseline of its own")
    return record
