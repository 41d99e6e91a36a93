"""Which key-spaces a region keeps encrypted. Nodes record them in `dwcp.region`, for writers.

Nodes of 0.8.0 record none. A writer that does not know is no leak: the region withholds its
clear text from other regions.
"""

import asyncio
import contextlib
import json
from collections.abc import Collection, Iterable
from typing import Final, NoReturn

from connectors.follower import Follower, Update
from connectors.log import Log, LogRecord, NewRecord
from connectors.records import batches_until
from connectors.regions import REGION_TOPIC
from connectors.timing import now_s
from schemas.access_errors import KafkaAccessError
from schemas.errors import LogError

ENCRYPTED_KEY: Final = b"dwcp:encrypted"
RECENT_S: Final = 2.0  # a node that adds a key-space is ready only 3 s later
HIDDEN_S: Final = 30.0  # between looks for the topic, each of which lists all topics


class EncryptedKeySpaces:
    """A region's record of them.

    Attributes:
        names: As last read.
    """

    def __init__(self, log_: Log) -> None:
        self.names: frozenset[str] = frozenset()
        self._log = log_

    async def read(self) -> frozenset[str]:
        """Return the names that are recorded now; raises `LogError`."""
        starts = await self._log.start_offsets(REGION_TOPIC, [0])
        ends = await self._log.end_offsets(REGION_TOPIC)
        names = frozenset[str]()
        async for _, records in batches_until(self._log, REGION_TOPIC, starts, ends):
            names = _last_names(records, names)
        self.names = names
        return names

    async def follow(self) -> NoReturn:
        """Keep `names` up to date, until cancelled. A record that Kafka loses still counts."""
        names = self.names

        async def on_update(update: Update) -> None:
            nonlocal names
            names = _last_names(update.records, names)
            if update.is_caught_up:  # not before, because an earlier record may name fewer
                self.names = names

        await Follower(self._log, REGION_TOPIC, on=Exception).run(on_update)

    async def record(self, names: Collection[str]) -> None:
        """Replace the names; only after `claim_region`, whose record must stay the first."""
        if await self.read() != frozenset(names):
            value = json.dumps({"key_spaces": sorted(names)}).encode()
            await self._log.append(REGION_TOPIC, 0, [NewRecord(ENCRYPTED_KEY, value)])


class VisibleKeySpaces:
    """The same for a writer that runs no task, and whose ACLs may hide `dwcp.region`."""

    def __init__(self, log_: Log) -> None:
        self._log = log_
        self._recorded = EncryptedKeySpaces(log_)
        self._read_s: float | None = None
        self._is_visible = False

    async def recent(self) -> frozenset[str]:
        """Return the names, or none if they are hidden. Only a first call raises `LogError`."""
        if self._read_s is None:
            await self._read()
            self._read_s = now_s()
        elif now_s() - self._read_s > (RECENT_S if self._is_visible else HIDDEN_S):
            self._read_s = now_s()
            with contextlib.suppress(LogError, TimeoutError):  # `dwcp.state` may still take writes
                async with asyncio.timeout(RECENT_S / 2):
                    await self._read()
        return self._recorded.names

    async def _read(self) -> None:
        with contextlib.suppress(KafkaAccessError):
            if self._is_visible or REGION_TOPIC in await self._log.list_topics():
                await self._recorded.read()
                self._is_visible = True


def _last_names(records: Iterable[LogRecord], earlier: frozenset[str]) -> frozenset[str]:
    values = [record.value for record in records if record.key == ENCRYPTED_KEY]
    if not values:
        return earlier
    return frozenset(json.loads(values[-1])["key_spaces"] if values[-1] else ())
