"""Carries out what operators decide about single records: replay a dead letter, skip a record."""

from connectors.broker_clock import BrokerClock
from connectors.log import Log, LogRecord, NewRecord
from schemas.errors import ConfigError, InvalidChangeError, UnknownSchemaError
from schemas.input_forms import Form, form_of
from schemas.registry import Record, decode_event, encode_event
from streams import topics
from streams.state.admin.letter_contents import LetterContents
from streams.state.admin.resending import Resender
from streams.state.records.dead_letters import read_dead_letter
from streams.state.tables.io.replay_requests import replay_table_letters
from streams.state.tables.replays import is_table_letter


async def dead_letters(log_: Log) -> dict[str, Record]:
    """Return all dead letters by id; one written twice counts once, one replayed not at all."""
    if not await log_.inspect_topics([topics.DEADLETTER]):  # its nodes have only mirrored so far
        return {}
    start = (await log_.start_offsets(topics.DEADLETTER))[0]
    end = (await log_.end_offsets(topics.DEADLETTER))[0]
    letters: dict[str, Record] = {}
    for record in (await log_.read(topics.DEADLETTER, 0, start, end)).records:
        name = (record.key or b"").decode()
        if record.value is None:
            letters.pop(name, None)
        else:
            letters[name] = read_dead_letter(record.value)
    return letters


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
