"""HTTP routes about dead letters."""

import json
from collections.abc import AsyncIterator
from typing import Any, Final

from aiohttp import web

from connectors.encrypted_key_spaces import EncryptedKeySpaces
from connectors.log import Log, LogRecord
from connectors.regions import state_partition_count
from connectors.timing import wall_ms
from schemas.errors import EventError, InvalidChangeError
from schemas.registry import Record, decode_event
from streams import topics
from streams.state.admin.letter_contents import LetterContents
from streams.state.admin.operators import replay_letter
from streams.state.records.dead_letters import read_dead_letter, replayed
from streams.state.tables.io.replay_requests import LOST_TEXT
from streams.state.tables.replays import LOST, is_table_letter
from streams.web.api import console as api
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind

PIECE: Final = 64  # records held at once: each may have a megabyte
EXCERPT_BYTES: Final = 300


def add_dead_letters(app: web.Application, region: str, log: Log) -> None:
    """Add the routes."""

    async def show_all(call: Call[api.LetterQuery]) -> dict[str, Any]:
        limit = call.query.limit
        letters: list[dict[str, Any]] = []
        replayed_before: set[bytes | None] = set()
        async for record in _newest_first(log, api.LETTERS_MAX, call.query.page):
            if len(letters) == limit:
                break
            if record.value is None:
                replayed_before.add(record.key)
            elif record.key not in replayed_before:
                letters.append(_letter_json(record, EXCERPT_BYTES))
        following = str(letters[-1]["number"]) if len(letters) == limit else None
        return {"letters": letters, "next": following}

    async def show(call: Call) -> web.Response:
        record = await _find(log, call)
        letter = _letter_json(record, None) | {"event": _event(_read(record))}
        return web.json_response(letter, dumps=_dumps)

    async def replay(call: Call) -> dict[str, Any]:
        found = await _find(log, call)
        letter = _read(found)
        name = (found.key or b"").decode()
        if is_table_letter(letter):
            return await _replay_row(log, name, letter, is_dry_run=call.is_dry_run)
        if call.is_dry_run:
            count = await state_partition_count(log)
            plain = await LetterContents(log, region).plain(letter)
            encrypted = await EncryptedKeySpaces(log).read()
            changes = len(replayed(plain, region, count, wall_ms(), encrypted)) if plain else 0
            return {"changes": changes, "is_dry_run": True}
        changes = await replay_letter(log, name, letter)
        return {"changes": changes}

    bind(app, api.LIST_LETTERS, show_all)
    bind(app, api.READ_LETTER, show)
    bind(app, api.REPLAY_LETTER, replay)


async def _replay_row(log: Log, name: str, letter: Record, *, is_dry_run: bool) -> dict[str, Any]:
    """Replay a table's letter. Only an attempt shows whether its key has a later write."""
    if letter["reason"] == LOST:
        raise InvalidChangeError("letter", name, LOST_TEXT)
    if is_dry_run:
        return {"changes": 1, "is_dry_run": True}
    changes = await replay_letter(log, name, letter)
    return {"changes": changes, "is_superseded": not changes}


async def _find(log: Log, call: Call) -> LogRecord:
    number = int(call.path["number"])
    async for record in _newest_first(log, 1, number + 1):
        if record.offset == number and record.value is not None:
            return record
    raise web.HTTPNotFound


def _read(record: LogRecord) -> Record:
    assert record.value is not None, "looked at before"
    return read_dead_letter(record.value)


def _letter_json(record: LogRecord, bytes_max: int | None) -> dict[str, Any]:
    """Return a letter with its content as text where it is text, else as hex."""
    letter = _read(record)
    headers = {one["name"]: _text(one["value"]) for one in letter["headers"]}
    content = letter["value"]
    return letter | {
        "number": record.offset,
        "at_ms": record.record_time_ms,
        "key": _text(letter["key"]),
        "value": _text(content if content is None else content[:bytes_max]),
        "headers": headers,
    }


def _event(letter: Record) -> Any:
    """Return what the content says, where it can be read at all."""
    try:
        _, event = decode_event(letter["value"] or b"")
    except EventError:
        return None
    return event


def _dumps(value: Any) -> str:
    return json.dumps(value, default=_text)


def _text(value: bytes | None) -> str | None:
    if value is None:
        return None
    text = value.decode(errors="replace")
    return text if text.isprintable() else "hex " + value.hex(" ")


async def _newest_first(log: Log, count_max: int, before: int | None) -> AsyncIterator[LogRecord]:
    """Yield the records of at most `count_max` offsets before an offset; raises `LogError`."""
    start = (await log.start_offsets(topics.DEADLETTER))[0]
    end = (await log.end_offsets(topics.DEADLETTER))[0]
    end = end if before is None else max(start, min(end, before))
    start = max(start, end - count_max)
    while end > start:
        begin = max(start, end - PIECE)
        found = await log.read(topics.DEADLETTER, 0, begin, end)
        for record in reversed(found.records):
            yield record
        end = begin
