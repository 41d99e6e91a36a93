"""Notices of the announcements in `dwcp.region`, for when `dwcp.settings` cannot be read.

A notice is stored before its announcement. So a node that knows the announcement of every notice
has missed none. It holds only a digest, because services and peers may read that topic.
"""

import hashlib
from collections.abc import Collection, Iterable
from typing import Final

from connectors.log import Log, NewRecord
from connectors.records import records_until
from connectors.regions import region_of
from streams.security.announcements import Announcement
from streams.topics import REGION

_PREFIX: Final = b"dwcp:restrictions/"


async def post_notices(log: Log, announcements: Collection[Announcement]) -> None:
    """Store the notices of these announcements; raises LogError."""
    await _append(log, [NewRecord(_key(one), b"{}") for one in announcements])


async def withdraw_notices(log: Log, announcements: Collection[Announcement]) -> None:
    """Delete the notices of these announcements; raises LogError."""
    await _append(log, [NewRecord(_key(one), None) for one in announcements])


async def has_other_notices(log: Log, known: Iterable[Announcement]) -> bool:
    """Tell whether the region has an announcement beside the known ones; raises LogError."""
    is_posted: dict[bytes, bool] = {}
    starts, ends = await log.start_offsets(REGION), await log.end_offsets(REGION)
    async for _, record in records_until(log, REGION, starts, ends):
        if record.key and record.key.startswith(_PREFIX):
            is_posted[record.key] = record.value is not None
    return any(is_posted[key] for key in is_posted.keys() - map(_key, known))


async def _append(log: Log, records: list[NewRecord]) -> None:
    if records and await region_of(log):  # the first record must be the region's name
        await log.append(REGION, 0, records)


def _key(announcement: Announcement) -> bytes:
    return _PREFIX + hashlib.sha256(announcement.key.encode()).hexdigest()[:16].encode()
