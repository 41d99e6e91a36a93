"""Schemas of copied topics: their ids become those of the region that the copy is in.

The target asks over the link what an id of the source's registry stands for, and registers that in
its own: neither region has to reach the other's registry.

Subjects and their references get the mirror topic's prefix, and a reference into another context,
such as `:.shared:money`, becomes `eu-west.shared.money`. `metadata` and `ruleSet` are copied,
except for `confluent:version` and the keys of encrypted fields. Earlier copies are never rewritten.
"""

import asyncio
import contextlib
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Final, NamedTuple

import structlog

from connectors.batches.decompression import OPEN_BYTES
from connectors.errors import UnreadableBatchError
from connectors.timing import now_s
from schemas.errors import DwcpError, SchemaRegistryError
from schemas.registry import Record
from streams.mirror.model.problems import Cause, Problem
from streams.mirror.protocol.messages import request
from streams.mirror.registry.client import Registry
from streams.mirror.registry.kept_ids import kept_ids_warning, lowest, warned_ids
from streams.mirror.registry.known_ids import KnownIds, SourceId
from streams.mirror.registry.schema_ids import OpenedBatch, SchemaId, name_of, subject
from streams.mirror.rules.naming import target_name
from streams.mirror.rules.rule import Rule

log = structlog.get_logger(__name__)

ANSWER_S: Final = 15.0
FOLLOWER_S: Final = 1.0  # after which all nodes of a registry know what was registered at one
CHECK_WAIT_S: Final = 1.0  # while a registry is silent, known ids are translated as before
INLINE_BYTES: Final = 65_536  # more is opened in a thread

LookedUp = dict[SchemaId, int | str]
"""What stands for schemas of one topic that were not registered. It serves only to compare."""


class TranslatedBatches(NamedTuple):
    """Batches with the ids of our registry.

    Attributes:
        kept_ids: Those in values that have no translation. Keys often are just numbers.
    """

    batches: list[bytes]
    kept_ids: set[int]


async def describe_schema(registry: Registry | None, asked: Record) -> Record:
    """Answer what a schema of a topic of ours is."""
    schema = _schema_of(asked)
    versions = None
    error = ""
    if registry is None:
        error = "no mirror.schema_registry.url in its configuration, or no link to it"
    else:
        try:
            name = subject(asked["topic"], schema)
            if schema.guid:
                versions = await registry.read_by_guid(name, schema.guid)
            else:
                versions = await registry.read(name, schema.number)
        except SchemaRegistryError as failure:
            error = str(failure)
    return {**asked, "versions": versions, "error": error}


class SchemaTranslator:
    """Translates ids of one region's registry, within one session.

    Args:
        source: That region.
        registry: Ours.
        known: What was learnt; outlives the session.
        ask: Sends a `MirrorRequest`.
    """

    def __init__(
        self,
        source: str,
        registry: Registry | None,
        known: KnownIds,
        ask: Callable[[Record], None],
    ) -> None:
        self._source = source
        self._registry = registry
        self._known = known
        self._ask = ask
        self._learning: dict[tuple[str, SchemaId], asyncio.Task[int | str | None]] = {}
        self._checking: dict[SourceId, tuple[asyncio.Task[None], float]] = {}  # with deadline
        self._answers: dict[tuple[str, SchemaId], list[asyncio.Future[Record]]] = {}

    def hear(self, answers: Sequence[Record]) -> None:
        """Take what the source says of schemas."""
        for answer in answers:
            for waiting in self._answers.get((answer["topic"], _schema_of(answer)), ()):
                if not waiting.done():
                    waiting.set_result(answer)

    async def translated(
        self, rule: Rule, topic: str, batches: Sequence[bytes], looked_up: LookedUp | None = None
    ) -> TranslatedBatches:
        """Return batches of a topic with the ids of our registry.

        With `looked_up`, schemas are added to that instead of the registry.

        Raises:
            SchemaRegistryError: One of the registries does not do its part.
        """
        is_small = sum(map(len, batches)) <= INLINE_BYTES
        whole = TranslatedBatches([], set())
        while rest := batches[len(whole.batches) :]:
            part = await self._translate_some(rule, topic, rest, looked_up, is_small=is_small)
            whole.batches.extend(part.batches)
            whole.kept_ids.update(part.kept_ids)
            is_small = False  # if any are left, they expand a lot
        return whole

    async def warning(
        self, rule: Rule, topic: str, kept_ids: Collection[int], earlier: Sequence[Problem]
    ) -> Problem | None:
        """Return what replaces a partition's warning about kept ids; None if that says it all."""
        earlier_ids = warned_ids(earlier)
        ids = lowest((*earlier_ids, *kept_ids))
        new_ids = [number for number in ids if number not in earlier_ids]
        if not new_ids:
            return None
        target = target_name(rule, topic)
        is_misread = any(warning.cause == Cause.WRONG_SCHEMA_ID for warning in earlier)
        is_misread = is_misread or await self._has_any(f"{target}-value", new_ids)
        return kept_ids_warning(self._source, topic, target, ids, is_misread=is_misread)

    async def _has_any(self, subject_name: str, ids: Sequence[int]) -> bool:
        """Values that need no registry do not wait for ours; `verify` asks it again."""
        assert self._registry is not None, "without one, no id is kept"
        with contextlib.suppress(SchemaRegistryError):
            for number in ids:
                if await self._registry.has_id(subject_name, number):
                    return True
        return False

    async def _translate_some(
        self,
        rule: Rule,
        topic: str,
        batches: Sequence[bytes],
        looked_up: LookedUp | None,
        *,
        is_small: bool,
    ) -> TranslatedBatches:
        try:
            opened = _opened(batches) if is_small else await asyncio.to_thread(_opened, batches)
        except UnreadableBatchError as error:
            raise SchemaRegistryError(f"cannot translate schema ids: {error}") from error
        wanted = {schema for batch in opened for schema in batch.ids}
        if looked_up is None:
            await self._check_those_due(rule, [SourceId(self._source, topic, s) for s in wanted])
        # In turn: where keys are just numbers, the answer for one of them holds for all.
        names = {schema: await self._target_id(rule, topic, schema, looked_up) for schema in wanted}
        ids = {schema: name for schema, name in names.items() if name is not None}
        closed = _closed(opened, ids) if is_small else await asyncio.to_thread(_closed, opened, ids)
        # A GUID is a hash, so it cannot stand for another schema here.
        kept = (schema for schema in wanted - ids.keys() if not (schema.is_key or schema.guid))
        return TranslatedBatches(closed, {schema.number for schema in kept})

    async def _target_id(
        self, rule: Rule, topic: str, schema: SchemaId, looked_up: LookedUp | None
    ) -> int | str | None:
        """Return None if the topic's subject at the source has no such schema."""
        source_id = SourceId(self._source, topic, schema)
        known = self._known.get(source_id)
        if known is not None or self._known.is_unknown(source_id, now_s()):
            return known
        if looked_up is not None:
            return looked_up.get(schema) or await self._learn(rule, topic, schema, looked_up)
        learning = self._learning.get((topic, schema))
        if learning is None:  # all partitions of a topic want it at once
            learning = asyncio.create_task(self._learn(rule, topic, schema))
            self._learning[topic, schema] = learning
            learning.add_done_callback(lambda _: self._learning.pop((topic, schema)))
        return await learning

    async def _check_those_due(self, rule: Rule, source_ids: Sequence[SourceId]) -> None:
        """Check side by side, or a topic with many schemas would do little but wait."""
        checks = [check for one in source_ids if (check := self._check_of(rule, one))]
        for task, deadline_s in checks:
            await asyncio.wait([task], timeout=max(0.0, deadline_s - now_s()))

    def _check_of(self, rule: Rule, source_id: SourceId) -> tuple[asyncio.Task[None], float] | None:
        """Return the check that is under way or due, and until when it is waited for."""
        if source_id not in self._checking and self._known.begin_check(source_id, now_s()):
            check = asyncio.create_task(self._check(rule, source_id))
            self._checking[source_id] = (check, now_s() + CHECK_WAIT_S)
            check.add_done_callback(lambda _: self._checking.pop(source_id))
        return self._checking.get(source_id)

    async def _check(self, rule: Rule, source_id: SourceId) -> None:
        """Translate an id anew. If the source no longer knows it, its producers still use it."""
        assert self._registry is not None, "it has given the translation"
        _, topic, schema = source_id
        before, rename = self._known.get(source_id), partial(target_name, rule)
        try:
            versions = await self._versions(topic, schema)
            if not versions:
                return
            found = await self._registry.find(versions, rename)
            if found is not None and (schema.guid or found == before):  # a GUID is a hash
                return
            write = self._registry.write_for_guid if schema.guid else self._registry.write
            target_id: int | str = await write(versions, rename)
        except DwcpError as error:
            log.warning("schemas.unchecked", source=self._source, topic=topic, error=str(error))
            return
        if target_id != before:
            log.warning("schemas.lost", source=self._source, topic=topic, was=before, now=target_id)
        self._known.note_translated(source_id, target_id, now_s())

    async def _learn(
        self, rule: Rule, topic: str, schema: SchemaId, looked_up: LookedUp | None = None
    ) -> int | str | None:
        if self._registry is None:
            raise SchemaRegistryError("no mirror.schema_registry.url in our configuration")
        source_id = SourceId(self._source, topic, schema)
        versions = await self._versions(topic, schema)
        if not versions and not self._known.subject_had_unknown_ids(source_id):
            # A follower of the registry may lag. For data that only looks like ids, wait once.
            await asyncio.sleep(FOLLOWER_S)
            versions = await self._versions(topic, schema)
        if not versions:
            self._known.note_unknown(source_id, now_s(), has_subject=versions is not None)
            return None
        rename = partial(target_name, rule)
        if looked_up is not None:
            # A GUID is in a header, which is not compared. No record here has a negative id.
            found = schema.guid or await self._registry.find(versions, rename)
            return looked_up.setdefault(schema, found or -schema.number)
        write = self._registry.write_for_guid if schema.guid else self._registry.write
        target_id: int | str = await write(versions, rename)
        self._known.note_translated(source_id, target_id, now_s())
        return target_id

    async def _versions(self, topic: str, schema: SchemaId) -> list[str] | None:
        """Ask the source what a schema is; see `Registry.read`."""
        waiting: asyncio.Future[Record] = asyncio.get_running_loop().create_future()
        waiters = self._answers.setdefault((topic, schema), [])
        waiters.append(waiting)
        self._ask(request(schemas=[{"topic": topic, **schema._asdict()}]))
        try:
            async with asyncio.timeout(ANSWER_S):
                answer = await waiting
        except TimeoutError:
            text = f"{self._source} does not say what schema {name_of(schema)} of {topic} is"
            raise SchemaRegistryError(text) from None
        finally:
            waiters.remove(waiting)
            if not waiters:
                del self._answers[topic, schema]
        if answer["error"]:
            wanted = f"schema id {name_of(schema)} of {subject(topic, schema)}"
            raise SchemaRegistryError(f"{self._source}: {answer['error']} (for {wanted})")
        versions: list[str] | None = answer["versions"]
        return versions


def _schema_of(message: Record) -> SchemaId:
    return SchemaId(message["is_key"], message["number"], message.get("guid", ""))


def _opened(batches: Sequence[bytes]) -> list[OpenedBatch]:
    """Open the first batches, until they reach `OPEN_BYTES`."""
    opened = []
    size = 0
    for batch in batches:
        opened.append(OpenedBatch(batch))
        size += opened[-1].size_bytes
        if size >= OPEN_BYTES:
            break
    return opened


def _closed(opened: Sequence[OpenedBatch], ids: dict[SchemaId, int | str]) -> list[bytes]:
    return [batch.closed(ids) for batch in opened]
