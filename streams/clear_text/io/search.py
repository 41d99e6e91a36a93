"""Searches the state topics, mirrored topics and tables of all regions for a subject's data."""

import asyncio
import contextlib
import os
import time
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final, NamedTuple

from connectors.encryption import DESTROYED, KEYS_TOPIC, Encryption, hashed_subject, subject_of
from connectors.log import Log, LogRecord
from connectors.records import records_until
from schemas.errors import EventError, LogError
from schemas.partitioning import key_space_of
from streams.cleanup_times import Described, RemovalDate, expiry
from streams.clear_text.places import Places
from streams.clear_text.remains import OWN_TOPICS, is_readable, subjects_in
from streams.clear_text.rows import RowFinder
from streams.erasure.subjects import SALT_BYTES, Fingerprint
from streams.links.io.queries import Json, Queries
from streams.links.query_kind import QueryKind, Reveals
from streams.mirror.mirror import Mirror
from streams.security.gate import is_merged
from streams.settings_topic import load_settings
from streams.state.history import checkpoints
from streams.state.snapshots.format import MERGED_KEY, MergedNote, origin_key
from streams.state.tables.formats import Shape
from streams.state.tables.io import catalog
from streams.state.tables.shapes import Part, UsedShape
from streams.topics import HISTORY, MERGED, SNAPSHOTS, table_of

QUERY: Final = QueryKind("remains-by-hash", Reveals.NOTHING_RESTRICTED)
REPLY_S: Final = 10.0  # for another region's answer, after its time to search
_UNREAD_KEYS: Final = "it has keys with a schema that no row of the table has had yet"
_PARTS: Final = ("readable", "unsearched", "stored_keys", "unsearched_keys")

_IsWanted = Callable[[str, LogRecord], bool]
_Result = tuple[list[Json], list[Json]]  # what was found, and what was not searched


class _Deadline(NamedTuple):
    at_s: float  # by the event loop's clock
    search_s: float


class _Wanted:
    """A subject. From a fingerprint, its id is learned only if a record here holds it."""

    def __init__(self, subject: str | Fingerprint, key_space_digest: str = "") -> None:
        self._subject = subject
        self._key_space_digest = key_space_digest

    def is_in(self, key_space: str) -> bool:
        if isinstance(self._subject, Fingerprint):
            return self._subject._replace(digest=self._key_space_digest).is_of(key_space)
        return key_space == key_space_of(self._subject)

    def has_entity(self, entity_id: str) -> bool:
        if isinstance(self._subject, Fingerprint):
            return self._subject.is_of(subject_of(entity_id))
        return self._subject == subject_of(entity_id)

    def has_hash(self, subject_hash: str) -> bool:
        if isinstance(self._subject, Fingerprint):
            return self._subject.is_of_hash(subject_hash)
        return hashed_subject(self._subject) == subject_hash

    def is_readable(self, topic: str, record: LogRecord, rows: RowFinder) -> bool:
        if (entity_id := rows.entity_id(topic, record)) and self.has_entity(entity_id):
            return True
        key, value = record.key or b"", record.value or b""
        if isinstance(self._subject, Fingerprint):
            named = filter(self._subject.is_of, subjects_in(topic, key, value))
            self._subject = next(named, self._subject)
        return isinstance(self._subject, str) and is_readable(self._subject, topic, key, value)


class RemainsSearch:
    """Each region reads its own Kafka; a hash, topic names, offsets and counts cross a link."""

    def __init__(
        self,
        region: str,
        log_: Log,
        mirror: Mirror,
        queries: Queries,
        *,
        encryption: Encryption | None = None,
    ) -> None:
        self._region = region
        self._log = log_
        self._mirror = mirror
        self._queries = queries
        self._encryption = encryption
        queries.handlers[QUERY] = self._answer

    async def search(self, subject: str, regions: list[str], search_s: float) -> Json:
        """Return what is `readable` here and in other regions, and what is `unsearched`.

        `stored_keys` and `unsearched_keys` say the same of the subject's encryption keys.
        """
        replies = await asyncio.gather(
            self._search_here(_Wanted(subject), search_s),
            *(self._ask(region, subject, search_s) for region in regions),
        )
        report = {
            part: [row for reply in replies for row in reply.get(part, ())] for part in _PARTS
        }
        for region, reply in zip(regions, replies[1:], strict=True):
            if "stored_keys" not in reply:
                _drop_dates_of_copies(report["stored_keys"], region)
        return report

    async def _ask(self, region: str, subject: str, search_s: float) -> Json:
        fingerprint = Fingerprint.of(subject, os.urandom(SALT_BYTES).hex())
        key_space = Fingerprint.of(key_space_of(subject), fingerprint.salt).digest
        query = fingerprint._asdict() | {"key_space": key_space, "search_s": search_s}
        try:
            return await self._queries.ask(region, QUERY, query, search_s + REPLY_S)
        except LogError as error:
            return {"unsearched": [_unsearched(region, None, str(error))]}

    async def _answer(self, _peer: str, query: Json) -> Json:
        fingerprint = Fingerprint(str(query["salt"]), str(query["digest"]))
        wanted = _Wanted(fingerprint, str(query["key_space"]))
        return await self._search_here(wanted, query["search_s"])

    async def _search_here(self, wanted: _Wanted, search_s: float) -> Json:
        deadline = _Deadline(asyncio.get_running_loop().time() + search_s, search_s)
        inputs = filter(wanted.is_in, self._mirror.marks.origins.tables.topics)
        rows = RowFinder({topic: await self._key_shapes(topic) for topic in [*inputs]})
        names = await self._topics(wanted, rows.key_shapes)
        noted: set[str] = set()  # the optional topics that snapshots tell of

        def is_readable(topic: str, record: LogRecord) -> bool:
            if topic == SNAPSHOTS and _notes_publishing(record):
                noted.add(MERGED)
            elif topic == SNAPSHOTS and record.key == origin_key(checkpoints.NOTE):
                noted.add(HISTORY)
            return wanted.is_readable(topic, record, rows)

        readable, unsearched = await self._search_topics(names, is_readable, deadline)
        for name in sorted(noted.difference(names)):  # Kafka lists no topic that we may not see
            hidden = await self._describe(name)
            if isinstance(hidden, LogError):
                unsearched.append(_unsearched(self._region, name, str(hidden)))
        unsearched += (_unsearched(self._region, t, _UNREAD_KEYS) for t in sorted(rows.unread))
        stored_keys, unsearched_keys = await self._search_keys(wanted, deadline)
        return dict(zip(_PARTS, (readable, unsearched, stored_keys, unsearched_keys), strict=True))

    async def _search_keys(self, wanted: _Wanted, deadline: _Deadline) -> _Result:
        """Find the subject's keys, also destroyed ones that Kafka has yet to compact."""
        unread = Counter[str]()  # records by topic

        def is_wanted(topic: str, record: LogRecord) -> bool:
            if record.value is None or record.value == DESTROYED:
                return False
            kid = (record.key or b"").decode(errors="replace")
            text = record.value.decode(errors="replace")
            subject_hash = self._encryption.subject_of_key(kid, text) if self._encryption else None
            if subject_hash is None:
                unread[topic] += 1
                return False
            return wanted.has_hash(subject_hash)

        existing = sorted(await self._log.list_topics())
        names = [name for name in existing if f".{name}".endswith(f".{KEYS_TOPIC}")]
        stored, unsearched = await self._search_topics(names, is_wanted, deadline)
        for topic, count in unread.items():
            reason = f"{count:,} record(s) need a master key that the node lacks"
            unsearched.append(_unsearched(self._region, topic, reason))
        for row in (*stored, *unsearched):
            # Not the row's own date: a copy that is a moment behind has none yet.
            described = await self._describe(row["topic"])
            date = expiry(row["topic"], described, time.time(), is_replaced=True)
            row["is_unbounded"] = date.gone_by_s is None
        return stored, unsearched

    async def _key_shapes(self, table: str) -> list[Shape]:
        shapes: list[UsedShape] = []

        def on_shape(_name: str, value: Any) -> None:
            with contextlib.suppress(EventError):
                used = UsedShape.from_json(value)
                if used.part is Part.KEY:
                    shapes.append(used)

        await load_settings(self._log, f"{catalog.PREFIX}{table}/", on_shape)
        # Only a string that is no usual text has a shape of its own, and tells the format.
        shapes.sort(key=lambda used: (used.region != self._region, used.is_universal))
        return [used.shape for used in shapes]

    async def _topics(self, wanted: _Wanted, inputs: Collection[str]) -> list[str]:
        rows = self._mirror.to_json() + self._mirror.status.expected_rows()
        mirrored = {row["topic" if row["from"] == self._region else "target"] for row in rows}
        prefixes = tuple(f"{region}." for region in self._mirror.regions)  # also of removed rules
        existing = sorted(await self._log.list_topics())
        others = (t for t in existing if t in mirrored or t.startswith(prefixes) or is_merged(t))
        usual = [name for name in OWN_TOPICS if name != HISTORY or name in existing]
        own = await self._log.inspect_topics(usual)  # a region may never have had state
        outputs = (t for t in existing if table_of(t) and wanted.is_in(table_of(t)))
        # Unlike the list, this also has an input that the node may no longer read.
        described = await self._log.inspect_topics([*inputs]) if inputs else {}
        return list(dict.fromkeys([*own, *outputs, *others, *described]))

    async def _search_topics(
        self, names: Sequence[str], is_wanted: _IsWanted, deadline: _Deadline
    ) -> _Result:
        rows: list[Json] = []
        unsearched: list[Json] = []
        for topic in names:
            places = Places(self._region, topic)
            try:
                async with asyncio.timeout_at(deadline.at_s):
                    await self._search_topic(places, is_wanted)
            except (LogError, TimeoutError) as error:
                reason = str(error) or f"not finished in {deadline.search_s:g} s: raise --search-s"
                unsearched.append(_unsearched(self._region, topic, reason))
            if not places.is_empty:
                rows += places.rows(await self._describe(topic), time.time())
        return rows, unsearched

    async def _describe(self, topic: str) -> Described:
        try:
            return (await self._log.inspect_topics([topic])).get(topic)
        except LogError as error:
            return error

    async def _search_topic(self, places: Places, is_wanted: _IsWanted) -> None:
        topic = places.topic
        starts, ends = await self._log.start_offsets(topic), await self._log.end_offsets(topic)
        async for partition, record in records_until(self._log, topic, starts, ends):
            places.take(partition, record, is_wanted=is_wanted(topic, record))


def _notes_publishing(snapshot_record: LogRecord) -> bool:
    """Tell whether a record says that nodes have written to `dwcp.merged`."""
    is_note = snapshot_record.key == MERGED_KEY
    return is_note and MergedNote.decode(snapshot_record.value).reserved > 0


def _drop_dates_of_copies(key_rows: list[Json], source: str) -> None:
    """A quiet copy is compacted only after its source has written a closing record."""
    reason = f"that needs {source}, which has not answered"
    for row in key_rows:
        if row["topic"] == f"{source}.{KEYS_TOPIC}":
            row.update(RemovalDate(None, reason)._asdict())


def _unsearched(region: str, topic: str | None, reason: str) -> Json:
    return {"region": region, "topic": topic, "reason": reason}
