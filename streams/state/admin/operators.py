"""Carries out what operators decide about single records: replay a dead letter, skip a record."""

import sys
from collections import Counter
from collections.abc import AsyncIterator, Callable

from connectors.broker_clock import BrokerClock
from connectors.log import Log, LogRecord, NewRecord
from connectors.records import records_until
from schemas.errors import ConfigError, InvalidChangeError, UnknownSchemaError
from schemas.input_forms import Form, form_of
from schemas.registry import Record, decode_event, encode_event
from streams import topics
from streams.state.admin.letter_contents import LetterContents
from streams.state.admin.resending import Resender
from streams.state.records.dead_letters import read_dead_letter
from streams.state.tables.io.replay_requests import replay_table_letters
from streams.state.tables.replays import is_table_letter


async def dead_letters(
    log_: Log, is_wanted: Callable[[str, Record], bool] = lambda _name, _letter: True
) -> dict[str, Record]:
    """Return dead letters by id; one written twice counts once, one replayed not at all."""
    letters: dict[str, Record] = {}
    async for name, _, letter in _stored_letters(log_, await _letter_offsets(log_)):
        if letter is not None and is_wanted(name, letter):
            letters[name] = letter
        else:
            letters.pop(name, None)
    return letters


async def newest_letters(log_: Log, limit: int) -> tuple[Counter[str], dict[str, Record]]:
    """Count all `dead_letters` by reason, and return the last. Only those are held in memory."""
    offsets = await _letter_offsets(log_)
    found: dict[str, tuple[int, str]] = {}  # the offset and reason of each
    async for name, offset, letter in _stored_letters(log_, offsets):
        if letter is None:
            found.pop(name, None)
        else:
            found[name] = (offset, sys.intern(letter["reason"]))
    names = {found[name][0]: name for name in [*found][-limit:]}
    rest = range(min(names, default=offsets.stop), offsets.stop)
    letters = {at: one async for _, at, one in _stored_letters(log_, rest) if one and at in names}
    reasons = Counter(reason for _, reason in found.values())
    return reasons, {name: letters[offset] for offset, name in names.items() if offset in letters}


async def _letter_offsets(log_: Log) -> range:
    if not await log_.inspect_topics([topics.DEADLETTER]):  # its nodes have only mirrored so far
        return range(0)
    start = (await log_.start_offsets(topics.DEADLETTER))[0]
    return range(start, (await log_.end_offsets(topics.DEADLETTER))[0])


async def _stored_letters(
    log_: Log, offsets: range
) -> AsyncIterator[tuple[str, int, Record | None]]:
    """Yield the id, offset and content of each letter; None takes a replayed one out."""
    async for _, record in records_until(
        log_, topics.DEADLETTER, {0: offsets.start}, {0: offsets.stop}
    ):
        letter = None if record.value is None else read_dead_letter(record.value)
        yield (record.key or b"").decode(), record.offset, letter


async def replay_letter(
    log_: Log,
    name: str,
    letter: Record,
    resender: Resender | None = None,
    contents: LetterContents | None = None,
) -> int:
    """Write a letter's changes again and take it out; returns how many were not written before.

    A `resender` and `contents` that are shared by many letters read the log only once.

    Raises:
        EventError, InvalidChangeError: It cannot be written again.
        LogError: Kafka did not do its part.
    """
    if is_table_letter(letter):  # its value is a row, even if it looks like a change
        outcomes = await replay_table_letters(log_, {name: letter}, {})
        if name in outcomes.refused:
            raise InvalidChangeError("letter", name, outcomes.refused[name])
        return len(outcomes.replayed)
    resender = resender or await Resender.of(log_)
    contents = contents or LetterContents(log_, resender.region)
    count = 0
    if plain := await contents.plain(letter):
        now_ms = await BrokerClock(log_, letter["partition"] % resender.partition_count).mark()
        count = await resender.add(name, plain, now_ms)
        await resender.flush()
    await log_.append(topics.DEADLETTER, 0, [NewRecord(name.encode(), None)])
    return count


async def skip_record(log_: Log, partition: int, offset: int) -> None:
    """Let all regions pass over a record of this region's log that they cannot read.

    Raises:
        ConfigError: There is no such record, or it can be read: upgrade the nodes instead.
        LogError: Kafka did not do its part.
    """
    found = await log_.read(topics.STATE, partition, offset, offset + 1)
    if not found.records:
        raise ConfigError("--offset", offset, f"{topics.STATE}/{partition} has no record there")
    if not _can_pause(found.records[0]):
        raise ConfigError(
            "--offset", offset, "this version reads the record: upgrade the nodes that wait for it"
        )
    skipped = encode_event("RecordSkipped", {"offset": offset})
    await log_.append(topics.STATE, partition, [NewRecord(None, skipped)])


def _can_pause(record: LogRecord) -> bool:
    if form_of(record.value, record.headers) is Form.FRAMED:
        return True
    try:
        decode_event(record.value or b"")
    except UnknownSchemaError:
        return True
    return False
