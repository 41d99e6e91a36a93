"""Lets the readers of a large entity share what is made of it, until it changes.

For example, twenty clients watch a set of 100,000 members. After an insert the first of them has
the set sorted and encoded, and the others get the same text.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar

from connectors.ciphertext.jwe import START
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import Register
from streams.state.crdt.partition import PartitionState
from streams.state.crdt.reading_cost import cost_bytes

SHARED_BYTES_MIN: Final = 64 << 10  # of `cost_bytes`; a smaller entity takes under a millisecond
HELD_BYTES_MAX: Final = 64 << 20
HELD_S: Final = 10.0

_T = TypeVar("_T")


@dataclass(slots=True)
class _Version:
    state: PartitionState
    size_bytes: int
    is_encrypted: bool  # what its readers see also depends on keys, which come and go
    made: dict[object, Any] = field(default_factory=dict)


class Renderings:
    """A node's cache of what readers have made of its large entities.

    Args:
        state_of: Returns the partition that readers get for an entity's id, if it is here.
        decrypts: Whether the node has keys.
    """

    def __init__(self, state_of: Callable[[str], PartitionState | None], *, decrypts: bool) -> None:
        self._state_of = state_of
        self._decrypts = decrypts
        self._versions: dict[str, _Version] = {}  # the oldest first
        self._size_bytes = 0
        self._followed: set[PartitionState] = set()

    def shared(self, entity: Entity, render: Callable[..., _T], *arguments: object) -> _T:
        """Return `render(entity, *arguments)`, which its caller must not change.

        The entity is one that `PartitionState.shown` has just returned. A function must always get
        the same further arguments.
        """
        version = self._version_of(entity)
        if version is None or version.is_encrypted:
            return render(entity, *arguments)
        if render not in version.made:
            version.made[render] = render(entity, *arguments)
        made: _T = version.made[render]
        return made

    def _version_of(self, entity: Entity) -> _Version | None:
        entity_id = entity.entity_id
        version = self._versions.get(entity_id)
        if version is None and cost_bytes(entity) < SHARED_BYTES_MIN:
            return None
        state = self._state_of(entity_id)
        if state is None or not entity.is_visible:
            return None
        if state.entities.get(entity_id) is not entity and not state.is_amended(entity):
            return None  # a long list still reads the state from before a recovery
        return version if version and version.state is state else self._hold(state, entity)

    def _hold(self, state: PartitionState, entity: Entity) -> _Version:
        version = _Version(state, cost_bytes(entity), self._decrypts and _has_ciphertext(entity))
        self._drop(entity.entity_id)
        while self._versions and self._size_bytes + version.size_bytes > HELD_BYTES_MAX:
            self._drop(next(iter(self._versions)))
        self._versions[entity.entity_id] = version
        self._size_bytes += version.size_bytes
        if not self._followed:
            asyncio.get_running_loop().call_later(HELD_S, self._drop_all)
        if state not in self._followed:
            self._followed.add(state)
            state.listeners.append(self._drop)
        return version

    def _drop(self, entity_id: str) -> None:
        if (version := self._versions.pop(entity_id, None)) is not None:
            self._size_bytes -= version.size_bytes

    def _drop_all(self) -> None:
        self._versions.clear()
        self._size_bytes = 0
        while self._followed:
            self._followed.pop().listeners.remove(self._drop)


def _has_ciphertext(entity: Entity) -> bool:
    registers = (one for one in entity.fields.values() if isinstance(one, Register))
    return START in (entity.document or "") or any(START in str(one.value) for one in registers)
