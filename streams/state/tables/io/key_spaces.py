"""Tells each table which of its entities have changed, at one lookup for a change."""

from collections.abc import Callable, Iterable

from streams.state.crdt.partition import PartitionState


class KeySpaceListeners:
    """One listener of a partition, which passes each id on by its key-space."""

    def __init__(self) -> None:
        self._listeners: dict[str, list[Callable[[str], None]]] = {}

    def __call__(self, entity_id: str) -> None:
        """Pass on that an entity has changed."""
        key_space, slash, _ = entity_id.partition("/")
        for listener in self._listeners.get(key_space, ()) if slash else ():
            listener(entity_id)

    @classmethod
    def listen(
        cls, state: PartitionState, key_space: str, listener: Callable[[str], None]
    ) -> Callable[[], None]:
        """Call a function with each id of a key-space that changes; return how to end that."""
        shared = next((one for one in state.listeners if isinstance(one, cls)), None)
        if shared is None:
            state.listeners.append(shared := cls())
        by_key_space = shared._listeners
        by_key_space.setdefault(key_space, []).append(listener)

        def stop() -> None:
            by_key_space[key_space].remove(listener)
            if not by_key_space[key_space]:
                del by_key_space[key_space]
            if not by_key_space:
                state.listeners.remove(shared)

        return stop


def ids_in(state: PartitionState, key_space: str) -> list[str]:
    """Return the ids that a partition has in a key-space."""
    prefix = f"{key_space}/"
    return [entity_id for entity_id in state.entities if entity_id.startswith(prefix)]


def ids_by_key_space(state: PartitionState, key_spaces: Iterable[str]) -> dict[str, set[str]]:
    """Return `ids_in` of several key-spaces, from one scan."""
    found: dict[str, set[str]] = {key_space: set() for key_space in key_spaces}
    for entity_id in state.entities:
        key_space, slash, _ = entity_id.partition("/")
        if key_space in found and slash:
            found[key_space].add(entity_id)
    return found
