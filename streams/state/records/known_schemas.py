"""What the names of a region's Schema Registry have meant, as noted in `dwcp.settings`.

A registry that loses its data gives its ids out again, while producers go on using those that they
have cached. So a name keeps every meaning that it ever had. A record from before a loss is read
only if its name was known by then.

The names in tables' records are noted with their subject, because each context of a registry counts
its own ids. Those in `dwcp.state` are noted without one, as all releases read them.

Commands have no login at the registry. They note a name as wanted, and a node looks it up.

A node learns a name's new meaning within 2 s. Until then, a record that also fits the old schema is
read with that. Afterwards, one that its meanings read differently becomes a dead letter.
"""

import asyncio
import contextlib
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

import xxhash

from connectors.timing import now_s, wall_ms
from schemas.errors import UnknownSchemaError
from schemas.framing import IdKind, SchemaName
from schemas.writer_schemas import Format, WriterSchema
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView

PREFIX: Final = SettingPrefix.SCHEMAS
MEANINGS_MAX: Final = 1_024
TEXT_CHARACTERS_MAX: Final = 100_000  # a longer schema is kept only by the node that needs it
ANSWER_S: Final = 10.0
POLL_S: Final = 0.2
BY_FILE: Final = "replay it with `dwcp deadletter replay --schema FILE`"

_OWN_ID: Final = f"{PREFIX}own-id"
_OWN_ID_MS: Final = f"{PREFIX}own-id-ms"
_LOSSES: Final = f"{PREFIX}losses"
_MEANING: Final = f"{PREFIX}meaning/"
_WANTED: Final = f"{PREFIX}wanted/"


class _Meaning(NamedTuple):
    """A schema, and the number of losses that were known when its name first stood for it."""

    schema: WriterSchema
    loss_count: int


class KnownSchemas:
    """The notes of one region. All coroutines raise `LogError`."""

    def __init__(self, view: SettingsView) -> None:
        self._view = view
        self._notes = view.table(PREFIX)
        self._meanings: dict[str, dict[str, _Meaning]] = {}  # by name and key
        self._unstored: dict[SchemaName, _Meaning] = {}
        view.subscribe(_MEANING, self._on_meaning, self._meanings.clear)

    async def load(self) -> None:
        """Read the notes, unless that is done."""
        await self._view.load()

    @property
    def own_id(self) -> int | None:
        """The id that `MergedEntity` was last registered with."""
        number = self._note(_OWN_ID)
        return number if isinstance(number, int) else None

    @property
    def own_id_age_s(self) -> float:
        """How long ago a node noted `own_id`."""
        return (wall_ms() - int(self._note(_OWN_ID_MS) or 0)) / 1_000

    def __contains__(self, name: SchemaName) -> bool:
        """Tell whether a name has ever had a meaning."""
        return bool(self._meanings_of(name))

    def schemas_at(self, record_time_ms: int, name: SchemaName) -> list[WriterSchema]:
        """Return all that a name may mean in a record; raises `UnknownSchemaError`."""
        meanings = self._meanings_of(name)
        loss_count = sum(lost_ms <= record_time_ms for lost_ms in self._losses_ms)
        is_too_new = all(meaning.loss_count > loss_count for meaning in meanings)
        if meanings and is_too_new and name.kind is not IdKind.GUID:  # that is a hash
            raise UnknownSchemaError(
                f"the registry has lost its data, so {name} may have meant another schema when the "
                f"record was written: {BY_FILE}"
            )
        return [meaning.schema for meaning in meanings]

    async def remember(self, name: SchemaName, schema: WriterSchema) -> None:
        """Note what a name means now."""
        if self.has(name, schema):
            return
        await self._view.catch_up()  # another node may have noted it, or a loss
        if self.has(name, schema):
            return
        await self._store(name, _Meaning(schema, len(self._losses_ms)))

    async def inherit(self, name: SchemaName, schema: WriterSchema | None) -> None:
        """Give a new name with a subject the meanings that earlier releases noted without one.

        `schema` is what the registry says now. Unless a loss explains why that is another one, the
        earlier meanings are those of another context.
        """
        if not name.subject or name in self:
            return
        bare = name.under("")
        if schema is None or self._losses_ms or self.has(bare, schema):
            for meaning in self._meanings_of(bare):
                await self._store(name, meaning)

    async def _store(self, name: SchemaName, meaning: _Meaning) -> None:
        schema = meaning.schema
        if len(schema.text) > TEXT_CHARACTERS_MAX:
            self._unstored = dict([*self._unstored.items()][-7:]) | {name: meaning}
            return
        digest = xxhash.xxh3_64_hexdigest(f"{schema.format}{schema.text}".encode())
        note = {**schema._asdict(), "loss_count": meaning.loss_count}
        await self._view.save({f"{_MEANING}{_path(name)}/{digest}": note})
        await self._view.delete([*self._keys(_MEANING)][:-MEANINGS_MAX])

    def has(self, name: SchemaName, schema: WriterSchema) -> bool:
        """Tell whether a meaning is noted."""
        return any(meaning.schema == schema for meaning in self._meanings_of(name))

    async def note_own_id(self, schema_id: int) -> None:
        """Store the id by which a later node can tell that the registry is still the same."""
        if schema_id != self.own_id:
            await self._view.save({_OWN_ID_MS: wall_ms(), _OWN_ID: schema_id})

    async def note_loss(self, own_id: int, before_ms: int) -> None:
        """Note that the registry has lost our id, and may have lost those of earlier records."""
        await self._view.catch_up()
        if self.own_id == own_id:  # else another node has noticed
            await self._view.save({_LOSSES: [*self._losses_ms, before_ms], _OWN_ID: None})

    def wanted(self) -> Iterator[SchemaName]:
        """Yield the names that commands wait for."""
        for key in [*self._keys(_WANTED)]:
            kind, _, identifier = key.removeprefix(_WANTED).partition("/")
            with contextlib.suppress(ValueError):  # of a later release
                yield SchemaName(IdKind(kind), identifier)

    async def note_answered(self, name: SchemaName) -> None:
        """Let a command go on."""
        await self._view.delete([_WANTED + _path(name)])

    async def ask_nodes(self, names: list[SchemaName]) -> bool:
        """Have a node look names up; tell whether the registry has answered in time."""
        keys = {_WANTED + _path(name) for name in names}
        await self._view.save(dict.fromkeys(keys, True))
        deadline_s = now_s() + ANSWER_S
        while (waiting := keys.intersection(self._keys(_WANTED))) and now_s() < deadline_s:
            await asyncio.sleep(POLL_S)
            await self._view.catch_up()
        await self._view.delete(waiting)
        return not waiting

    @property
    def _losses_ms(self) -> list[int]:
        return self._note(_LOSSES) or []

    def _note(self, key: str) -> Any:
        return self._notes.get(key.removeprefix(PREFIX))

    def _keys(self, prefix: str) -> Iterator[str]:
        return (key for name in self._notes if (key := PREFIX + name).startswith(prefix))

    def _meanings_of(self, name: SchemaName) -> list[_Meaning]:
        stored = [*self._meanings.get(_path(name), {}).values()]
        return [*stored, self._unstored[name]] if name in self._unstored else stored

    def _on_meaning(self, key: str, note: Mapping[str, Any] | None) -> None:
        path = key.rpartition("/")[0]
        meanings = self._meanings.setdefault(path, {})
        if note is not None:
            schema = WriterSchema(str(note["text"]), Format(note["format"]))
            meanings[key] = _Meaning(schema, int(note["loss_count"]))
        else:
            meanings.pop(key, None)
        if not meanings:
            del self._meanings[path]


def _path(name: SchemaName) -> str:
    path = f"{name.kind}/{name.identifier}"
    return f"{path}/{name.subject}" if name.subject else path
