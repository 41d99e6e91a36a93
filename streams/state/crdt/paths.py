"""How JSON Pointers contain each other. Pure."""

from collections.abc import Collection, Container, Iterable, Iterator
from typing import Generic, TypeVar

KeyT = TypeVar("KeyT")


def parents_of(path: str) -> Iterator[str]:
    """Yield the JSON Pointers that contain a path, from the nearest to the root."""
    while path:
        path = path.rpartition("/")[0]
        yield path


def with_parents(paths: Iterable[str]) -> set[str]:
    """Return some paths, and all that contain one of them."""
    return {outer for path in paths for outer in (path, *parents_of(path))}


def is_within(path: str, parent: str) -> bool:
    """Tell whether a JSON Pointer is another one, or leads through it."""
    return path.startswith(parent) and path[len(parent) : len(parent) + 1] in ("", "/")


def is_within_any(path: str, parents: Container[str]) -> bool:
    """Tell whether a JSON Pointer is one of a set, or leads through one."""
    return path in parents or any(parent in parents for parent in parents_of(path))


class PathIndex(Generic[KeyT]):
    """Finds the keys below a path. The root has no entry, since all keys are below it."""

    __slots__ = ("_below",)

    def __init__(self) -> None:
        self._below: dict[str, set[KeyT]] = {}

    def add(self, path: str, key: KeyT) -> None:
        """Note that a key is at a path."""
        while path := path.rpartition("/")[0]:
            self._below.setdefault(path, set()).add(key)

    def remove(self, path: str, key: KeyT) -> None:
        """Undo `add`."""
        while path := path.rpartition("/")[0]:
            self._below[path].remove(key)
            if not self._below[path]:
                del self._below[path]

    def below(self, path: str) -> Collection[KeyT]:
        """Return the keys whose paths lead through this one."""
        return self._below.get(path, ())

    def copy(self) -> "PathIndex[KeyT]":
        """Return an independent copy."""
        twin = PathIndex[KeyT]()
        twin._below = {path: keys.copy() for path, keys in self._below.items()}
        return twin
