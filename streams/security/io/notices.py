"""Notices of restrictions in `dwcp.region`, for when `dwcp.settings` cannot be read.

A notice is stored before its announcement. So a node that knows the announcement of every notice
has missed none. It holds only a digest, because services and peers may read that topic.

The rules that copies inherit have notices too, and one that a node has missed holds back
only its copy. The mark of a table's input has a notice like an announcement's.
"""

import json
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple

from connectors.log import Log, NewRecord
from connectors.records import records_until
from connectors.regions import region_of
from streams.security.announcements import Announcement
from streams.security.copy_notices import CopyNotices, digest
from streams.topics import REGION

_PREFIX: Final = b"dwcp:restrictions/"
_COPY_PREFIX: Final = b"dwcp:copies/"


class Notices(NamedTuple):
    """All that are posted in a region."""

    announcement_keys: frozenset[bytes]
    copies: CopyNotices

    def tell_of_others(self, known: Iterable[Announcement], tables: Iterable[str] = ()) -> bool:
        """Tell whether the region has an announcement or a table's mark beside the known ones."""
        return bool(self.announcement_keys.difference(map(_key, known), map(_table_key, tables)))


async def post_notices(log: Log, announcements: Collection[Announcement]) -> None:
    """Store the notices of these announcements; raises LogError."""
    await _append(log, [NewRecord(_key(one), b"{}") for one in announcements])


async def withdraw_notices(log: Log, announcements: Collection[Announcement]) -> None:
    """Delete the notices of these announcements; raises LogError."""
    await _append(log, [NewRecord(_key(one), None) for one in announcements])


async def post_table_notices(log: Log, topics: Collection[str]) -> None:
    """Store the notices of these inputs' marks; raises LogError."""
    await _append(log, [NewRecord(_table_key(topic), b"{}") for topic in topics])


async def post_copy_notices(log: Log, digests: Mapping[tuple[str, str], str]) -> None:
    """Store each `rule_digest` by copy and setting, or delete it if empty; raises LogError."""
    records = [
        NewRecord(
            _COPY_PREFIX + f"{digest(copy)}/{digest(setting)}".encode(),
            json.dumps(rule).encode() if rule else None,
        )
        for (copy, setting), rule in digests.items()
    ]
    if records and REGION in await log.list_topics():  # a program may mirror without a node
        await _append(log, records)


async def read_notices(log: Log) -> Notices:
    """Return a region's notices; raises LogError."""
    values: dict[bytes, bytes | None] = {}
    starts, ends = await log.start_offsets(REGION), await log.end_offsets(REGION)
    async for _, record in records_until(log, REGION, starts, ends):
        values[record.key or b""] = record.value
    posted = {key: value for key, value in values.items() if value is not None}
    copies = defaultdict[str, frozenset[str]](frozenset)
    for key, value in posted.items():
        if key.startswith(_COPY_PREFIX):
            copy = key.removeprefix(_COPY_PREFIX).decode(errors="replace").partition("/")[0]
            copies[copy] |= {value.decode(errors="replace").strip('"')}
    return Notices(frozenset(key for key in posted if key.startswith(_PREFIX)), dict(copies))


async def _append(log: Log, records: list[NewRecord]) -> None:
    if records and await region_of(log):  # the first record must be the region's name
        await log.append(REGION, 0, records)


def _key(announcement: Announcement) -> bytes:
    return _PREFIX + digest(announcement.key).encode()


def _table_key(topic: str) -> bytes:
    return _PREFIX + digest(f"table:{topic}").encode()
