"""Searches the state topics, mirrored topics and tables of all regions for a subject's data."""

import asyncio
import contextlib
import os
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final

from connectors.encryption import subject_of
from connectors.log import Log, LogRecord
from connectors.records import records_until
from schemas.errors import EventError, LogError
from schemas.partitioning import key_space_of
from schemas.writer_schemas import WriterSchema
from streams.clear_text.remains import OWN_TOPICS, is_readable, subjects_in
from streams.clear_text.rows import RowFinder
from streams.erasure.subjects import SALT_BYTES, Fingerprint
from streams.links.io.queries import Json, Queries
from streams.mirror.mirror import Mirror
from streams.security.gate import is_merged
from streams.settings_topic import load_settings
from streams.state.tables.io import catalog
from streams.state.tables.shapes import Part, UsedShape
from streams.topics import table_of

QUERY: Final = "remains"  # names the subject, as releases up to 0.6.0 need it
HASH_QUERY: Final = "remains-by-hash"
REPLY_S: Final = 10.0  # for another region's answer, after its time to search
_NEEDS_ID: Final = "its release searches only by id, which residency.key_spaces withholds"
_UNREAD_KEYS: Final = "it has keys with a schema that no row of the table has had yet"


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
        path_to: Callable[[str], Sequence[str]] = lambda _: (),
        too_old: Callable[[], Collection[str]] = tuple,
    ) -> None:
        self._region = region
        self._log = log_
        self._mirror = mirror
        self._queries = queries
        self._path_to = path_to
        self._too_old = too_old
        queries.handlers[QUERY] = self._answer
        queries.handlers[HASH_QUERY] = self._answer_by_hash

    async def search(self, subject: str, regions: list[str], search_s: float) -> Json:
        """Return what is `readable` here and in other regions, and what is `unsearched`."""
        replies = await asyncio.gather(
            self._search_here(_Wanted(subject), search_s),
            *(self._ask(region, subject, search_s) for region in regions),
        )
        return {
            kind: [row for reply in replies for row in reply[kind]]
            for kind in ("readable", "unsearched")
        }

    def _may_learn(self, region: str, subject: str) -> bool:
        """Tell whether an id may go to a region, and to all on the way."""
        residency, key_space = self._mirror.settings.residency, key_space_of(subject)
        hops = {region, *self._path_to(region)}
        return not any(key_space in residency.kept_from(hop) for hop in hops)

    async def _ask(self, region: str, subject: str, search_s: float) -> Json:
        fingerprint = Fingerprint.of(subject, os.urandom(SALT_BYTES).hex())
        key_space = Fingerprint.of(key_space_of(subject), fingerprint.salt).digest
        kind, query = HASH_QUERY, fingerprint._asdict() | {"key_space": key_space}
        is_too_old = region in self._too_old()
        if is_too_old and self._may_learn(region, subject):
            kind, query = QUERY, {"subject": subject}
        try:
            timed = {**query, "search_s": search_s}
            return await self._queries.ask(region, kind, timed, search_s + REPLY_S)
        except LogError as error:
            reason = _NEEDS_ID if is_too_old and kind == HASH_QUERY else str(error)
        return {"readable": [], "unsearched": [{"region": region, "topic": None, "reason": reason}]}

    async def _answer(self, _peer: str, query: Json) -> Json:
        return await self._search_here(_Wanted(str(query["subject"])), query["search_s"])

    async def _answer_by_hash(self, _peer: str, query: Json) -> Json:
        fingerprint = Fingerprint(str(query["salt"]), str(query["digest"]))
        wanted = _Wanted(fingerprint, str(query.get("key_space", "")))
        return await self._search_here(wanted, query["search_s"])

    async def _search_here(self, wanted: _Wanted, search_s: float) -> Json:
        deadline_s = asyncio.get_running_loop().time() + search_s
        readable: dict[tuple[str, int], Json] = {}
        unsearched = []
        inputs = filter(wanted.is_in, self._mirror.marks.origins.tables.topics)
        rows = RowFinder({topic: await self._key_schemas(topic) for topic in [*inputs]})
        for topic in await self._topics(wanted, rows.key_schemas):
            try:
                async with asyncio.timeout_at(deadline_s):
                    await self._search_topic(wanted, topic, rows, readable)
            except (LogError, TimeoutError) as error:
                reason = str(error) or f"not finished in {search_s:g} s: raise --search-s"
                unsearched.append({"region": self._region, "topic": topic, "reason": reason})
        unread = {"region": self._region, "reason": _UNREAD_KEYS}
        unsearched += [unread | {"topic": topic} for topic in sorted(rows.unread)]
        return {"readable": list(readable.values()), "unsearched": unsearched}

    async def _key_schemas(self, table: str) -> list[WriterSchema]:
        schemas: dict[WriterSchema, None] = {}

        def on_shape(_name: str, value: Any) -> None:
            with contextlib.suppress(EventError):
                used = UsedShape.from_json(value)
                if used.part is Part.KEY and used.shape.schema is not None:
                    schemas[used.shape.schema] = None

        await load_settings(self._log, f"{catalog.PREFIX}{table}/", on_shape)
        return [*schemas]

    async def _topics(self, wanted: _Wanted, inputs: Collection[str]) -> list[str]:
        rows = self._mirror.to_json() + self._mirror.status.expected_rows()
        mirrored = {row["topic" if row["from"] == self._region else "target"] for row in rows}
        prefixes = tuple(f"{region}." for region in self._mirror.regions)  # also of removed rules
        existing = sorted(await self._log.list_topics())
        others = (t for t in existing if t in mirrored or t.startswith(prefixes) or is_merged(t))
        own = await self._log.inspect_topics([*OWN_TOPICS])  # a region may never have had state
        outputs = (t for t in existing if table_of(t) and wanted.is_in(table_of(t)))
        # Unlike the list, this also has an input that the node may no longer read.
        described = await self._log.inspect_topics([*inputs]) if inputs else {}
        return list(dict.fromkeys([*own, *outputs, *others, *described]))

    async def _search_topic(
        self, wanted: _Wanted, topic: str, rows: RowFinder, readable: dict[tuple[str, int], Json]
    ) -> None:
        starts, ends = await self._log.start_offsets(topic), await self._log.end_offsets(topic)
        async for partition, record in records_until(self._log, topic, starts, ends):
            if wanted.is_readable(topic, record, rows):
                place = {"region": self._region, "topic": topic, "partition": partition}
                row = readable.setdefault((topic, partition), place | {"records": 0})
                row["records"] += 1
                row["last_offset"] = record.offset
