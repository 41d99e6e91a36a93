"""Moves a region's state into a new federation: its complete dump, and the restore from that."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Collection, Iterator, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from connectors.log import Log
from connectors.producer import StateProducer
from dwcp.client.dump_lines import dump_lines
from dwcp.client.http import NodeAccess, get_json
from dwcp.config.region import RegionConfig
from dwcp.inputs.documents import EntityDocument, read_jsonl
from schemas.errors import ConfigError, InvalidChangeError, NodeError
from schemas.partitioning import key_space_of
from streams.federation.io.directory_store import DirectoryStore
from streams.security.io.lease import NOTICE_S
from streams.security.io.table_marks import TableMarks
from streams.security.residency import Residency
from streams.settings_topic import SettingsView
from streams.state.admin.backup import TypedField
from streams.state.admin.dump_matching import DELETED, WritePolicy, digest_of, has_ciphertext
from streams.state.admin.dump_restorer import DumpRestorer
from streams.state.tables.rows import row_type_of

STALENESS_S: Final = 3  # idle regions mark the time every second
UNACKNOWLEDGED_MAX: Final = 10_000
NAMED_MAX: Final = 5


class Restored(NamedTuple):
    """Counts of the dump's lines; `encrypted` ones are ciphertext, and only have to exist.

    Attributes:
        replaced: The first ids of the written entities that the region held differently.
    """

    entities: int
    written: int
    encrypted: int
    replaced: list[str]


async def complete_dump(url: str, access: NodeAccess) -> AsyncGenerator[dict[str, Any], None]:
    """Yield all entities, deleted ones too, with every write that any region had at the call.

    Raises:
        NodeError: The node does not answer, or has not heard of a region since.
    """
    status = await get_json(url, "/status", access)
    await asyncio.sleep(STALENESS_S)
    params = {"deleted": "true", "max_staleness_s": str(STALENESS_S)}
    async with contextlib.aclosing(dump_lines(url, params, access)) as lines:
        async for line in lines:
            yield line | {"region": status["region"]}


async def restore_dump(
    path: Path, config: RegionConfig, log: Log, url: str, access: NodeAccess
) -> Restored:
    """Write what the region lacks of its dump, or has differently, and compare again.

    Raises:
        InvalidChangeError, ConfigError: The dump does not fit the region; nothing was written.
        NotYetError: The region has to be upgraded first; no entity was written.
        NodeError, LogError: It is not done; a repeat continues.
    """
    held = await _digests(url, access)
    directory = DirectoryStore(config.region, SettingsView(log))
    await directory.load()
    residencies = {name: entry.residency for name, entry in directory.directory.entries.items()}
    own = residencies.setdefault(config.region, Residency())  # other nodes' files bind it too
    own.bind(own.restrictions.strictest(config.restrictions))
    items = _items(path, config.region)
    tables = {key_space_of(item.entity) for item in items if row_type_of(item.entity_type)}
    for table in tables:
        own.bind(own.restrictions.with_table(table, own.allowed_regions(table)))
    policy = WritePolicy(config.region, residencies, config.encryption.key_spaces)
    dumped, wanted, encrypted_count = set(), set(), 0
    for item in _items(path, config.region):
        if item.entity in dumped:
            raise InvalidChangeError("entity", item.entity, "the dump has it twice: remove one")
        dumped.add(item.entity)
        encrypted_count += has_ciphertext(item.document)
        if not _is_held(item, held):
            if refusal := policy.refusal(item.entity, item.document, item.typed_fields):
                raise InvalidChangeError("entity", item.entity, f"{refusal}. Nothing was written")
            wanted.add(item.entity)
    if surplus := [
        name for name, digest in held.items() if digest != DELETED and name not in dumped
    ]:
        raise ConfigError(
            "dump",
            str(path),
            f"it lacks entities that {config.region} has ({_some(surplus)}), so nothing was "
            "written. Restore into a new federation, from dumps made while nobody wrote. If they "
            "are to be gone in this region, use `dwcp state delete`",
        )
    replaced = sorted(wanted & held.keys())[:NAMED_MAX]
    if wanted:
        await _mark_tables(log, tables)
        await _write(path, wanted, config, log)
        held = await _digests(url, access)
        if different := [i.entity for i in _items(path, config.region) if not _is_held(i, held)]:
            raise NodeError(
                f"entities still differ from the dump ({_some(different)}): stop all writers, "
                "check `dwcp status`, and restore again"
            )
    return Restored(len(dumped), len(wanted), encrypted_count, replaced)


def _items(path: Path, region: str) -> Iterator[EntityDocument]:
    for item in read_jsonl(path):
        if item.region != region:
            remedy = f"give what `dwcp state dump --complete` has printed in {region}"
            raise InvalidChangeError("region", item.region, remedy)
        yield item


async def _digests(url: str, access: NodeAccess) -> dict[str, int]:
    return {
        line["entity"]: digest_of(
            line["type"],
            line["document"],
            [TypedField(**field) for field in line.get("typed_fields", ())],
            line.get("ttl_s"),
        )
        async for line in complete_dump(url, access)
    }


def _is_held(item: EntityDocument, held: Mapping[str, int]) -> bool:
    if item.ttl_s and held.get(item.entity) == DELETED:  # restored, and expired since
        return True
    if has_ciphertext(item.document):  # the region that could read it has encrypted it anew
        return held.get(item.entity, DELETED) != DELETED
    digest = digest_of(item.entity_type, item.document, item.typed_fields, item.ttl_s)
    return held.get(item.entity) == digest


async def _mark_tables(log: Log, tables: Collection[str]) -> None:
    """Have the rules of their inputs bind the rows, also if no table is added again."""
    if tables:
        marks = TableMarks(SettingsView(log))
        marks.add(tables)
        await marks.save()
        await asyncio.sleep(NOTICE_S)


async def _write(path: Path, wanted: Collection[str], config: RegionConfig, log: Log) -> None:
    def items() -> Iterator[EntityDocument]:
        return (item for item in _items(path, config.region) if item.entity in wanted)

    encryption = config.encryption.open(log, evicted=tuple)
    producer = StateProducer(log, region=config.region, name="restore", encryption=encryption)
    restorer = DumpRestorer(log, producer, config.region)
    for item in items():
        if item.document is not None:
            await restorer.check(item.entity, item.typed_fields)
    async with encryption or contextlib.nullcontext(), producer:
        stored: list[asyncio.Future[Any]] = []
        for item in items():
            name, kind, document = item.entity, item.entity_type, item.document
            try:
                if document is None:
                    stored.append(await producer.delete(name, entity_type=kind))
                else:
                    fields, ttl_s = item.typed_fields, item.ttl_s
                    stored.append(await restorer.restore(name, kind, document, fields, ttl_s))
            except InvalidChangeError as error:
                raise InvalidChangeError("entity", name, str(error)) from error
            if len(stored) == UNACKNOWLEDGED_MAX:
                await asyncio.gather(*stored)
                stored.clear()
        await asyncio.gather(*stored)


def _some(entity_ids: Collection[str]) -> str:
    return f"{len(entity_ids):,}, such as {min(entity_ids)}"
