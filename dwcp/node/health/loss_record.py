"""The stored evidence of lost members and mirror rules, for nodes that start later.

A node that sees a loss stores the lost keys in `dwcp.settings`. For a loss while no node runs,
`dwcp.region` holds the offset and checksum of the last such setting. It holds no names, because
services and peers may read it.
"""

import contextlib
import zlib
from typing import Final

from pydantic import BaseModel, ValidationError

from connectors.log import Log, LogRecord, NewRecord
from connectors.records import records_until
from streams.settings_keys import SettingPrefix
from streams.topics import REGION, SETTINGS

LOSS_KEY: Final = f"{SettingPrefix.LOST}settings"
_WITNESS_KEY: Final = b"dwcp:settings"


class Loss(BaseModel):
    """What was missing when the topic ended at `end`. `keys` is empty if no node knew them."""

    keys: list[str]
    end: int
    noticed_ms: int


class Witness(BaseModel):
    """A record that `dwcp.settings` once held."""

    offset: int
    checksum: int

    async def is_replaced(self, log: Log) -> bool:
        """Tell whether another record has its offset. A gap there is compaction."""
        if self.offset < (await log.start_offsets(SETTINGS))[0]:
            return False
        stored = await log.read(SETTINGS, 0, self.offset, self.offset + 1)
        return any(checksum_of(record) != self.checksum for record in stored.records)


def checksum_of(record: LogRecord) -> int:
    """Return the checksum of a record's key and value."""
    return zlib.crc32(record.value or b"", zlib.crc32(record.key or b""))


async def load_witness(log: Log) -> Witness | None:
    """Return the region's witness, if it has one; raises LogError."""
    witness = None
    starts, ends = await log.start_offsets(REGION), await log.end_offsets(REGION)
    async for _, record in records_until(log, REGION, starts, ends):
        if record.key == _WITNESS_KEY:
            witness = None
            with contextlib.suppress(ValidationError):
                witness = Witness.model_validate_json(record.value or b"")
    return witness


async def save_witness(log: Log, witness: Witness | None) -> None:
    """Replace or delete the region's witness; raises LogError."""
    value = witness.model_dump_json().encode() if witness else None
    await log.append(REGION, 0, [NewRecord(_WITNESS_KEY, value)])
