"""Adds and removes a region's tables for an operator. A refused table leaves no declaration."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from connectors.log import TopicDescription
from connectors.timing import now_s
from schemas.errors import LogError, NotYetError, TableError, TopicMismatchError
from schemas.levels import TABLE_OPTIONS
from streams.state.merged.takeover import check_not_foreign
from streams.state.tables.declarations import (
    EVENTS_TEXT,
    NO_ENVELOPE_WARNING,
    PREFIX,
    UNSTATED_KEY,
    OldRows,
    Table,
)
from streams.state.tables.io.format_checks import FormatChecks
from streams.state.tables.io.layouts import OutputLayouts
from streams.state.tables.io.predecessor import early_refusal, former_rows_warning
from streams.state.tables.io.preview import InputPreview, preview
from streams.state.tables.io.reader import has_plain_rows
from streams.state.tables.io.tables import Tables
from streams.topics import merged_spec

ADMISSION_S: Final = 20.0  # shorter than a command's patience with a silent node
POLL_S: Final = 0.05


class Added(NamedTuple):
    """A table, what was declared before it, and what its input is like.

    Attributes:
        has_input: None if the table is read-only.
    """

    table: Table
    previous: Table | None
    has_input: bool | None
    warnings: list[str]


class Declaring:
    """Its coroutines raise `TableError` for a refusal, and else any `DwcpError`.

    Args:
        tables: Of this node.
        ask_owners: Returns why the owners of all partitions would refuse a topic; else empty.
    """

    def __init__(self, tables: Tables, ask_owners: Callable[[str], Awaitable[str]]) -> None:
        self._tables = tables
        self._ask_owners = ask_owners
        self._context = tables.context
        self._settings = tables.context.settings
        self._log = tables.context.manager.context.log
        self._stored = self._settings.table(PREFIX)
        self._lock = asyncio.Lock()

    async def add(self, topic: str, options: Mapping[str, Any], *, is_dry_run: bool) -> Added:
        """Declare a table, and wait until it is admitted. It keeps the options that are omitted."""
        async with self._lock:
            await self._settings.catch_up()
            previous = min(self._tables.declared().get(topic, ()), default=None)
            table = Table.from_setting(topic, {**(previous or Table(topic))._asdict(), **options})
            has_envelope = "envelope" in options or not self._tables.is_unstated(topic)
            input_ = await self._input_of(table)
            await self._check(table)
            seen = await self._preview(table, input_, has_envelope=has_envelope)
            if seen.has_events and table != previous and has_plain_rows(self._context, table.topic):
                raise _refused(table, EVENTS_TEXT)
            warnings = []
            if previous is None and input_ is not None:
                warnings = await self._follow_former(table, input_, options)
            if not is_dry_run:
                await self._declare(table, has_envelope=has_envelope)
                if "old_rows" in options:
                    await self._context.choices.choose(topic, OldRows(options["old_rows"]))
            elif refusal := await self._ask_owners(table.topic):
                raise _refused(table, refusal)
        has_input = None if table.read_only else input_ is not None
        return Added(table, previous, has_input, [*warnings, *_warnings(table, seen)])

    async def remove(self, topic: str, *, is_dry_run: bool) -> bool:
        """Delete a declaration, and nothing else; tell whether there was one."""
        async with self._lock:
            await self._settings.catch_up()
            self._check_group()
            if topic in self._tables.in_files:
                raise TableError(
                    f"topic = {topic}: a node's file declares this table. Take it out of "
                    "state.tables, and restart that node"
                )
            is_declared = topic in self._tables.stored
            if is_declared and not is_dry_run:
                await self._settings.delete([PREFIX + topic])
        return is_declared

    async def _input_of(self, table: Table) -> TopicDescription | None:
        """Return None if this region lacks the topic, or the table would not read it."""
        if table.read_only:
            return None
        description = (await self._log.inspect_topics([table.topic])).get(table.topic)
        if isinstance(description, LogError):
            raise description if description.is_retryable else _refused(table, str(description))
        return description

    async def _preview(
        self, table: Table, input_: TopicDescription | None, *, has_envelope: bool
    ) -> InputPreview:
        catalog = self._tables.catalog(table.topic)
        try:
            if not table.read_only:
                FormatChecks(self._context, table, catalog).check_declared()
            if input_ is None:
                return InputPreview()
            return await preview(self._context, table, catalog, input_, has_envelope=has_envelope)
        except TableError as error:
            raise _refused(table, str(error)) from error

    async def _check(self, table: Table) -> None:
        """Refuse what this node can tell by itself."""
        self._check_group()
        if table.new_options:
            await self._context.levels.require(TABLE_OPTIONS)
        if self._tables.in_files.get(table.topic, {table}) != {table}:
            raise _refused(table, "a node's state.tables has it with other options: change those")
        if refusal := self._context.key_space_refusal(table.topic):
            raise _refused(table, refusal)
        if table.topic in self._tables.running:  # its publishers watch the output
            return
        try:
            await self._check_output(table)
        except (LogError, TopicMismatchError) as error:
            if error.is_retryable:
                raise
            raise _refused(table, str(error)) from error

    async def _follow_former(
        self, table: Table, input_: TopicDescription, options: Mapping[str, Any]
    ) -> list[str]:
        """Refuse a new table because of an earlier one of its name, or return warnings."""
        has_chosen = options.get("old_rows", OldRows.ASK) != OldRows.ASK
        if not has_chosen and (refusal := await early_refusal(self._context, table, input_)):
            raise _refused(table, refusal)
        return [*filter(None, [former_rows_warning(self._context, table.topic, input_)])]

    def _check_group(self) -> None:
        if not self._tables.has_joined:
            raise NotYetError("this node has not joined its region's group yet: try again")

    async def _check_output(self, table: Table) -> None:
        """Create and change nothing: a topic of that name may be another application's."""
        if await self._log.describe_topics([table.output]):
            await check_not_foreign(self._log, table.output)
            spec = merged_spec(self._context.topic_settings(), table.output)
            await OutputLayouts(self._context, table).check_existing(spec)

    async def _declare(self, table: Table, *, has_envelope: bool) -> None:
        topic, key, tables = table.topic, PREFIX + table.topic, self._tables
        stored = self._stored.get(topic)
        setting = table.to_setting() | ({} if has_envelope else {UNSTATED_KEY: True})
        if not (topic in tables.declared() and tables.admission.is_admitted(topic)):
            await tables.admission.forget(topic)
        if stored != setting:
            await self._settings.save({key: setting})
        try:
            await self._until_admitted(table)
        except (TableError, NotYetError):
            if stored is None:
                await self._settings.delete([key])
            elif stored != setting:
                await self._settings.save({key: stored})
            raise

    async def _until_admitted(self, table: Table) -> None:
        deadline_s = now_s() + ADMISSION_S
        while not self._tables.admission.is_admitted(table.topic):
            if refusal := self._tables.refusal(table.topic):
                raise _refused(table, refusal)
            if now_s() > deadline_s:
                raise NotYetError(
                    f"nothing was changed, because not every partition's owner has checked the "
                    f"key-space {table.topic}: see `dwcp status`, and try again"
                )
            await asyncio.sleep(POLL_S)


def _warnings(table: Table, seen: InputPreview) -> Iterator[str]:
    if seen.has_events:
        yield NO_ENVELOPE_WARNING
    if seen.lost_starts:
        number = min(seen.lost_starts)
        yield (
            f"rows may be missing, because Kafka has deleted the beginning of {table.topic} "
            f"({table.topic}/{number} begins at offset {seen.lost_starts[number]}): produce all "
            "rows again, as by a new snapshot, and set cleanup.policy=compact"
        )


def _refused(table: Table, why: str) -> TableError:
    return TableError(f"{table.topic} cannot be a table: {why}")
