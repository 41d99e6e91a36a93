"""The audit log: every administrative act, in the topic `dwcp.audit`.

Each record names the hash of the one before, so that a changed, added or missing one is found.

Writers take turns by fencing each other. One without transactions cannot, so two acts may get one
number. The first in the log then counts; readers pass over the other, and its writer tries again.
"""

import asyncio
import hashlib
import json
import random
from collections.abc import AsyncIterator, Iterable, Mapping
from datetime import UTC, datetime
from typing import Any, Final
from weakref import WeakKeyDictionary, WeakSet

import structlog

from connectors.errors import NoTransactionsError, UndecidedTransactionError
from connectors.log import FencedWriter, Log, LogRecord, NewRecord, Outcome
from schemas.changes import dump_text
from schemas.errors import DwcpError, LogUnavailableError, OutcomeUnknownError, WriterFencedError
from schemas.safe_text import HIDDEN, without_credentials
from streams import topics
from streams.security.kafka_access import group_of

log = structlog.get_logger(__name__)

Act = dict[str, Any]

_TRIES: Final = 20  # each time another node writes just then
WAIT_S: Final = 0.2  # before the second try; longer before each that follows
_LAST: Final = 100  # offsets in which the last record nearly always is
CONTENT_MAX: Final = 100_000  # characters
_SECRET: Final = ("password", "secret", "token")
_TURNS: Final[WeakKeyDictionary[Log, asyncio.Lock]] = WeakKeyDictionary()
_WITHOUT_TRANSACTIONS: Final[WeakSet[Log]] = WeakSet()
_UNFENCED: Final = "unfenced"  # the field of an act that was written without a transaction


class AuditError(DwcpError):
    """The audit log is not what was written: says from which record on."""


def avoid_transactions(log_: Log) -> None:
    """Write this log's acts without transactions, even if its cluster has them."""
    _WITHOUT_TRANSACTIONS.add(log_)


async def write_act(
    log_: Log, region: str, time_s: float, act: Mapping[str, Any], content: Any
) -> int:
    """Append an act and return its number.

    Args:
        log_: The region's log.
        region: Its region.
        time_s: When it is, Unix seconds.
        act: What is done, and by whom, as JSON values.
        content: What was given with it; secrets are left out.

    Raises:
        LogError: It is not known to be written: do not carry the act out.
    """
    time = datetime.fromtimestamp(time_s, UTC).isoformat(timespec="milliseconds")
    if len(dump_text(content)) > CONTENT_MAX:
        content = "too large to be kept"
    elif isinstance(content, dict):
        content = {n: HIDDEN if _is_secret(n) else value for n, value in content.items()}
    content = _without_credentials(content)
    async with _TURNS.setdefault(log_, asyncio.Lock()):  # else a node would fence itself
        return await _append(log_, region, {"time": time, **act, "content": content})


async def _append(log_: Log, region: str, act: Mapping[str, Any]) -> int:
    full: Act = {}
    for attempt in range(1, _TRIES + 1):
        writer = await _open_writer(log_, f"{group_of(region)}-audit")
        try:
            end = (await log_.end_offsets(topics.AUDIT))[0]
            latest: list[Act] = await anext(_pages(log_, end), [])
            if full in latest:  # the last attempt has counted after all
                return int(full["number"])
            number = latest[-1]["number"] + 1 if latest else 1
            mode = {_UNFENCED: True} if log_ in _WITHOUT_TRANSACTIONS else {}
            previous = hash_of(latest[-1]) if latest else ""
            full = read_act(
                dump_text({"number": number, **act, **mode, "previous": previous}).encode()
            )
            record = NewRecord(None, dump_text(full).encode())
            if await writer.append(topics.AUDIT, 0, [record]) == [end]:
                return int(number)
            log.info("audit.busy", attempt=attempt, error="another writer came first")
        except (WriterFencedError, OutcomeUnknownError) as error:  # better twice than not at all
            log.info("audit.busy", attempt=attempt, error=str(error))
        finally:
            await writer.close()
        # Nodes that start together would else shut each other out for ever.
        await asyncio.sleep(random.uniform(0, WAIT_S * attempt))
    raise LogUnavailableError("the audit log is busy: try again")


async def _open_writer(log_: Log, name: str) -> FencedWriter:
    if log_ not in _WITHOUT_TRANSACTIONS:
        try:
            return await _open_fenced_writer(log_, name)
        except NoTransactionsError:
            avoid_transactions(log_)
    return await log_.open_unfenced_writer(name)


async def _open_fenced_writer(log_: Log, name: str) -> FencedWriter:
    partitions = [(topics.AUDIT, 0)]
    try:
        return await log_.open_writer_of(name, partitions)
    except UndecidedTransactionError:
        # An entry says that an act was attempted, which is true however its transaction ended.
        undecided = await log_.undecided_transactions(partitions, name)
        await log_.decide_transactions(undecided, Outcome.COMMIT)
        return await log_.open_writer_of(name, partitions)


async def read_acts(log_: Log, from_offset: int | None = None) -> list[Act]:
    """Return all acts, or those that stand at an offset or behind it."""
    start = (await log_.start_offsets(topics.AUDIT))[0]
    end = (await log_.end_offsets(topics.AUDIT))[0]
    return _counted((await log_.read(topics.AUDIT, 0, max(start, from_offset or 0), end)).records)


async def _pages(log_: Log, end: int) -> AsyncIterator[list[Act]]:
    """Yield the acts before an offset, from the newest page to the oldest; none is empty."""
    start = (await log_.start_offsets(topics.AUDIT))[0]
    for to_offset in range(end, start, -_LAST):
        part = await log_.read(topics.AUDIT, 0, max(start, to_offset - _LAST), to_offset)
        if acts := _counted(part.records):
            yield acts


def _counted(records: Iterable[LogRecord]) -> list[Act]:
    """Leave out the acts that have lost a race. Between two fenced writers there is none."""
    acts: list[Act] = []
    has_unfenced = False
    for act in (read_act(record.value or b"") for record in records):
        has_unfenced |= _UNFENCED in act
        if not (has_unfenced and acts and 0 < act["number"] <= acts[-1]["number"]):
            acts.append(act)
    return acts


def hash_of(act: Act) -> str:
    """Return the SHA-256 of an act as compact JSON: what the next one names as `previous`."""
    return hashlib.sha256(dump_text(act).encode()).hexdigest()


def verify(acts: Iterable[Act], head: str = "") -> str:
    """Check that acts are all there and as they were written.

    Args:
        acts: From the first one on.
        head: Hash of one of them that was noted before: else nobody could tell when the last ones
            are cut off, or all are written anew.

    Returns:
        The hash of the last one; note it elsewhere.

    Raises:
        AuditError: Something was changed, added or removed.
    """
    previous, is_found = "", not head
    for number, act in enumerate(acts, start=1):
        if act.get("number") != number:
            raise AuditError(f"record {number} is missing, or another one was put before it")
        if act.get("previous") != previous:
            raise AuditError(f"record {number - 1} was changed, or {number} is not its successor")
        previous = hash_of(act)
        is_found |= previous == head
    if not is_found:
        raise AuditError(f"no record has the hash {head}: the log was truncated or rewritten")
    return previous


def _without_credentials(content: Any) -> Any:
    if isinstance(content, dict):
        return {name: _without_credentials(value) for name, value in content.items()}
    if isinstance(content, list):
        return [_without_credentials(value) for value in content]
    return without_credentials(content) if isinstance(content, str) else content


def _is_secret(name: str) -> bool:
    return any(word in name.lower() for word in _SECRET)


def read_act(value: bytes) -> Act:
    """Return an act; what somebody else wrote there as one that fits nowhere."""
    try:
        act = json.loads(value)
    except ValueError:
        act = None
    return act if isinstance(act, dict) and isinstance(act.get("number"), int) else _FOREIGN


_FOREIGN: Final[Act] = {"number": 0, "act": "not written by DWCP"}
