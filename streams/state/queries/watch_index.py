"""Finds the watches that a change concerns, without looking at the others. Pure.

A change concerns a watch if the entity matches, or if the client may hold it and has to remove it.
For the first, each watch is filed under its prefix and one of its conditions. For the second, it is
filed under the ids in its `ClientTable`. While that table is incomplete, every change under the
prefix concerns it; see `census`.

Dictionaries without values stand for sets here, because they keep their order.
"""

from collections import Counter
from collections.abc import Callable, Container, Hashable, Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final, Generic, NamedTuple, Protocol, TypeVar

from schemas.absence import Absence
from schemas.patching import segments
from streams.state.queries.client_table import ClientTable, Doubts, Knowledge
from streams.state.queries.filters import Filter
from streams.state.queries.value_hashes import value_hash

_SKIMMED_MAX: Final = 4  # for more watches, parsing a document is cheaper than searching its text


class Watch(Protocol):
    """What the index needs of a watch. Only the index changes the table of one that it has."""

    filter: Filter
    table: ClientTable


_W = TypeVar("_W", bound=Watch)
_V = TypeVar("_V")
_K = TypeVar("_K", bound=Hashable)


@dataclass
class EntityChange:
    """An entity's new state.

    Attributes:
        read_document: None if readers do not see the entity.
        absence: What a watch is told that it does not match.
        text: The document as JSON, where that is at hand.
    """

    entity_id: str
    entity_type: str = ""
    read_document: Callable[[], Any] | None = None
    absence: Absence | None = Absence.UNMATCHED
    text: str | None = None

    @cached_property
    def document(self) -> Any:
        """Parsed once, and only if a watch needs it."""
        return None if self.read_document is None else self.read_document()

    def matches(self, wanted: Filter) -> bool:
        """Tell whether a visible entity meets a filter."""
        is_selected = wanted.selects(self.entity_id, self.entity_type)
        return is_selected and (not wanted.where or wanted.matches(self.document))


class Recipients(NamedTuple, Generic[_W]):
    """The watches that get a change's document, and those that get a removal."""

    matching: list[_W]
    removing: list[_W]


class _ValueTree(Generic[_W]):
    """Watches by a JSON Pointer's segments and a value's hash."""

    def __init__(self) -> None:
        self.children: dict[str, _ValueTree[_W]] = {}
        self.by_hash: dict[int, dict[_W, None]] = {}

    def count(self, names: Iterable[str], value: Any) -> int:
        tree = self
        for name in names:
            if name not in tree.children:
                return 0
            tree = tree.children[name]
        return len(tree.by_hash.get(value_hash(value), ()))

    def add(self, names: Iterable[str], value: Any, watch: _W) -> None:
        tree = self
        for name in names:
            tree = tree.children.setdefault(name, _ValueTree())
        _file(tree.by_hash, value_hash(value), watch)

    def discard(self, names: Iterator[str], value: Any, watch: _W) -> None:
        if (name := next(names, None)) is None:
            _unfile(self.by_hash, value_hash(value), watch)
        elif child := self.children.get(name):
            child.discard(names, value, watch)
            if child.is_empty:
                del self.children[name]

    @property
    def is_empty(self) -> bool:
        return not self.children and not self.by_hash

    def find(self, value: Any) -> Iterator[_W]:
        if self.by_hash:
            yield from self.by_hash.get(value_hash(value), ())
        if isinstance(value, list) and self.children:
            value = {str(index): element for index, element in enumerate(value)}
        if isinstance(value, dict):
            for name in min(self.children, value, key=len):
                if name in value and name in self.children:
                    yield from self.children[name].find(value[name])


class _PrefixGroup(Generic[_W]):
    """The watches of one prefix. Those in `may_hold_any` need each removal."""

    def __init__(self) -> None:
        self.may_hold_any: dict[_W, None] = {}
        self._by_type: dict[str | None, dict[_W, None]] = {}
        self._by_value: _ValueTree[_W] = _ValueTree()

    @property
    def is_empty(self) -> bool:
        return not self._by_type and self._by_value.is_empty

    def add(self, watch: _W) -> None:
        wanted = watch.filter
        if wanted.is_by_id or watch.table.knowledge is not Knowledge.COMPLETE:
            self.may_hold_any[watch] = None
        if not wanted.where:
            _file(self._by_type, wanted.entity_type, watch)
            return
        # Of /power=on and /host=h3, the condition that fewer watches share is the selective one.
        conditions = [(segments(path), value) for path, value in wanted.where]
        names, value = min(conditions, key=lambda condition: self._by_value.count(*condition))
        self._by_value.add(names, value, watch)

    def remove(self, watch: _W) -> None:
        self.may_hold_any.pop(watch, None)
        _unfile(self._by_type, watch.filter.entity_type, watch)
        for path, value in watch.filter.where:
            self._by_value.discard(iter(segments(path)), value, watch)

    def candidates(self, change: EntityChange) -> Iterator[_W]:
        if change.read_document is None:
            return
        yield from self._by_type.get(None, ())
        yield from self._by_type.get(change.entity_type, ())
        if not self._by_value.is_empty:
            yield from self._by_value.find(change.document)


class _Doubters(Generic[_W]):
    """Watches by their doubts. Filing each id under each watch would cost their product."""

    def __init__(self) -> None:
        self._watches: dict[Doubts, dict[_W, None]] = {}
        self._by_id: dict[str, dict[Doubts, None]] = {}

    def add(self, watch: _W, doubts: Doubts) -> None:
        for entity_id in () if doubts in self._watches else doubts.types:
            _file(self._by_id, entity_id, doubts)
        _file(self._watches, doubts, watch)

    def remove(self, watch: _W, doubts: Doubts) -> None:
        _unfile(self._watches, doubts, watch)
        for entity_id in () if doubts in self._watches else doubts.types:
            _unfile(self._by_id, entity_id, doubts)

    def pop(self, entity_id: str) -> list[_W]:
        """Return the watches that may hold an entity, only at its first change."""
        return [
            watch
            for doubts in self._by_id.pop(entity_id, ())
            for watch in self._watches[doubts]
            if entity_id.startswith(watch.filter.prefix)
            if not doubts.types[entity_id]
            or watch.filter.selects(entity_id, doubts.types[entity_id])
        ]


class WatchIndex(Generic[_W]):
    """A set of watches.

    Attributes:
        guessing: Those of which `is_guessing` holds.
    """

    def __init__(self) -> None:
        self.guessing: dict[_W, None] = {}
        self._watches: dict[_W, None] = {}
        self._groups: dict[str, _PrefixGroup[_W]] = {}
        self._prefix_lengths: Counter[int] = Counter()
        self._doubters: _Doubters[_W] = _Doubters()
        self._holders: dict[str, dict[_W, None]] = {}

    def __len__(self) -> int:
        return len(self._watches)

    def __contains__(self, watch: object) -> bool:
        return watch in self._watches

    def __iter__(self) -> Iterator[_W]:
        """Watches may be removed meanwhile."""
        return iter([*self._watches])

    def add(self, watch: _W) -> None:
        """Add a watch that is in no index."""
        prefix = watch.filter.prefix
        self._watches[watch] = None
        if is_guessing(watch):
            self.guessing[watch] = None
        self._prefix_lengths[len(prefix)] += 1
        self._groups.setdefault(prefix, _PrefixGroup()).add(watch)
        if watch.table.doubts is not None:
            self._doubters.add(watch, watch.table.doubts)
        for entity_id in watch.table.present:
            _file(self._holders, entity_id, watch)

    def remove(self, watch: _W) -> None:
        """Remove a watch; its table stays as it is."""
        prefix = watch.filter.prefix
        del self._watches[watch]
        self.guessing.pop(watch, None)
        self._prefix_lengths -= Counter([len(prefix)])
        self._groups[prefix].remove(watch)
        if self._groups[prefix].is_empty:
            del self._groups[prefix]
        if watch.table.doubts is not None:
            self._doubters.remove(watch, watch.table.doubts)
        for entity_id in watch.table.present:
            _unfile(self._holders, entity_id, watch)

    def covers(self, entity_id: str) -> bool:
        """Tell whether an id has the prefix of any watch."""
        return bool(self._groups_of(entity_id))

    def route(self, change: EntityChange, skipped: Container[_W] = ()) -> Recipients[_W]:
        """Return whom to tell of a change, and note it in their tables."""
        for watch in self._doubters.pop(change.entity_id):
            self._hold(watch, change.entity_id)
        others = dict(self._holders.get(change.entity_id, {}))
        for group in self._groups_of(change.entity_id):
            others |= group.may_hold_any
        matching = self.hold_matching(change, skipped)
        for watch in matching:
            others.pop(watch, None)
        removing = [w for w in others if w not in skipped and self._release(w, change)]
        return Recipients(matching, removing)

    def hold_matching(self, change: EntityChange, skipped: Container[_W] = ()) -> list[_W]:
        """Return the watches that an entity matches, and add it to their tables."""
        entity_id, text = change.entity_id, change.text
        can_skim = len(self._watches) <= _SKIMMED_MAX
        if text and can_skim and all(watch.filter.rules_out(text) for watch in self._watches):
            return []
        candidates = (w for group in self._groups_of(entity_id) for w in group.candidates(change))
        matching = [w for w in candidates if w not in skipped and change.matches(w.filter)]
        for watch in matching:
            if not watch.filter.is_by_id and entity_id not in watch.table.present:
                self._hold(watch, entity_id)
        return matching

    def complete(self, watch: _W, entity_ids: Iterable[str], doubts: Doubts) -> None:
        """Note that a client holds at most these entities, beside those that it was sent."""
        for entity_id in entity_ids:
            self._hold(watch, entity_id)
        if watch.table.knowledge is not Knowledge.FORGOTTEN:
            self.remove(watch)
            watch.table.complete(doubts)
            self.add(watch)

    def forget(self, watch: _W) -> None:
        """Give up on knowing what a client holds."""
        self.remove(watch)
        watch.table.forget()
        self.add(watch)

    def _groups_of(self, entity_id: str) -> list[_PrefixGroup[_W]]:
        prefixes = [entity_id[:n] for n in self._prefix_lengths if n <= len(entity_id)]
        return [self._groups[prefix] for prefix in prefixes if prefix in self._groups]

    def _hold(self, watch: _W, entity_id: str) -> None:
        watch.table.add(entity_id)
        if watch.table.is_too_large:
            self.forget(watch)
        elif entity_id in watch.table.present:
            _file(self._holders, entity_id, watch)

    def _release(self, watch: _W, change: EntityChange) -> bool:
        """Tell whether a watch needs the removal of an entity that does not match."""
        if watch.filter.is_by_id:
            return True
        table, entity_id = watch.table, change.entity_id
        was_present = entity_id in table.present
        is_needed = table.remove(entity_id, change.absence)
        if was_present and entity_id not in table.present:
            _unfile(self._holders, entity_id, watch)
        return is_needed


def is_guessing(watch: Watch) -> bool:
    """Tell whether a watch sends removals that a census would save."""
    return watch.table.knowledge is Knowledge.PARTIAL and not watch.filter.is_by_id


def _file(files: dict[_K, dict[_V, None]], key: _K, member: _V) -> None:
    files.setdefault(key, {})[member] = None


def _unfile(files: dict[_K, dict[_V, None]], key: _K, member: _V) -> None:
    if key in files:
        files[key].pop(member, None)
        if not files[key]:
            del files[key]
