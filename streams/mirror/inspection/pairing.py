"""Pairs the records of a copy that was written at least once with those of its source.

Both ranges begin at the same record, so each source record is paired with the next equal one. A
source record is never passed without its copy, however many records are equal. What is left over
in the copy is a repeat, or another producer's.
"""

import asyncio
import contextlib
from collections.abc import AsyncGenerator
from dataclasses import dataclass, field
from typing import Final

from streams.mirror.inspection.alignment import Digest
from streams.mirror.inspection.inspector import CHECKSUM_S, Inspector, LogRange
from streams.mirror.inspection.log_pair import LogPair

PAGE: Final = 10_000  # records per query
FIRST_PAGE: Final = 100  # most searches are about the few records of one write
EXTRAS_MAX: Final = 100_000
REACH: Final = 50_000  # offsets between a repeat and its original in the source


@dataclass(slots=True)
class Pairing:
    """What a range of the copy holds.

    Attributes:
        last: The offsets of the last pair: in the source, and in the copy.
        extras: The copy's other records, each with the source offset that was reached before it.
        is_cut: There are too many of those; the rest of the copy was not read.
        lacks_records: The source's range goes on after the last pair.
        logs: What has hashed the `extras`.
    """

    last: tuple[int, int] | None = None
    extras: list[tuple[int, Digest]] = field(default_factory=list)
    is_cut: bool = False
    lacks_records: bool = False
    logs: LogPair | None = None


async def pair(inspector: Inspector, region: str, source: LogRange, copy: LogRange) -> Pairing:
    """Pair a range of a region's partition with one of our copy; raises LogError."""
    logs = LogPair(inspector, region, source[:2], copy.topic)
    pairing, reached = Pairing(logs=logs), source.start
    async with (
        contextlib.aclosing(_digests(inspector, logs, region, source)) as originals,
        contextlib.aclosing(_digests(inspector, logs, inspector.region, copy)) as copies,
    ):
        wanted = await anext(originals, None)
        async for record in copies:
            if wanted is not None and record.content == wanted.content:
                pairing.last, reached = (wanted.offset, record.offset), wanted.offset + 1
                wanted = await anext(originals, None)
            elif len(pairing.extras) < EXTRAS_MAX:
                pairing.extras.append((reached, record))
            else:
                pairing.is_cut = True
                break
    pairing.lacks_records = wanted is not None
    return pairing


async def first_foreign(
    inspector: Inspector, region: str, source: LogRange, pairing: Pairing, start: int = 0
) -> int | None:
    """Return the first offset from `start` on of an extra that is no repeat; raises LogError."""
    logs = pairing.logs
    assert logs is not None, "`pair` has made it"
    extras = [extra for extra in pairing.extras if extra[1].offset >= start]
    contents: set[str] = set()
    read_to = -1
    for reached, record in extras:
        if reached + REACH > read_to:
            read_to = reached + 2 * REACH
            around = source._replace(start=max(0, reached - REACH), end=read_to)
            contents = {each.content async for each in _digests(inspector, logs, region, around)}
        if record.content not in contents:
            return record.offset
    return None


async def count_repeats(
    inspector: Inspector, region: str, source: LogRange, copy: LogRange
) -> int | None:
    """Return how many repeats a range of the copy has; None if it differs in anything else.

    It is None too if the comparison takes longer than a checksum may.
    """
    try:
        async with asyncio.timeout(CHECKSUM_S):
            pairing = await pair(inspector, region, source, copy)
            if pairing.lacks_records or pairing.is_cut:
                return None
            foreign = await first_foreign(inspector, region, source, pairing)
    except TimeoutError:
        return None
    return len(pairing.extras) if foreign is None else None


async def _digests(
    inspector: Inspector, logs: LogPair, region: str, range_: LogRange
) -> AsyncGenerator[Digest, None]:
    """Yield the records that are committed by now."""
    stable = (await inspector.bounds(region, *range_[:2])).last_stable_offset
    rest = range_._replace(end=stable if range_.end is None else min(range_.end, stable))
    read = logs.ours if region == inspector.region else logs.theirs
    limit = FIRST_PAGE
    while True:
        page = await read(rest, limit)
        for record in page.records:
            if record.offset >= rest.start:
                yield record
        if not page.unread_offsets or not page.records:
            return
        rest, limit = rest._replace(start=page.records[-1].offset + 1), PAGE
