"""Copies from a large JSON value only what a scope needs of it. Pure."""

import functools
from dataclasses import dataclass, field
from typing import Any, Final

from schemas.patching import segments
from streams.state.crdt.documents import compact_text, parse_value
from streams.state.crdt.field_types import member_text, sorted_members
from streams.state.rules.scopes import Scope

LARGE_CHARS: Final = 1_024


@dataclass(slots=True)
class Selection:
    """A scope as a tree.

    Attributes:
        children: What is needed of an object's members.
        is_whole: All of them are.
        members: If the value is an array, only these are needed.
    """

    children: dict[str, "Selection"] = field(default_factory=dict)
    is_whole: bool = False
    members: set[str] | None = None

    @classmethod
    def of(cls, scope: Scope) -> "Selection":
        """Return the tree's root."""
        root = cls()
        for path in scope.paths:
            node = root
            for name in segments(path):
                node = node.children.get(name) or node.children.setdefault(name, cls())
            node.is_whole = True
            node.members = scope.members.get(path)
        return root

    def at(self, path: str) -> "Selection | None":
        """Return what is needed at a path that overlaps the scope; None if that is all."""
        node = self
        for name in segments(path):
            if node.is_whole:
                return None
            node = node.children[name]
        return None if node.is_whole and node.members is None else node


class SharedValue:
    """A JSON value that many changes read, and none may alter."""

    def __init__(self, value: Any) -> None:
        self.value = value
        self._member_texts: dict[int, set[str]] = {}  # by the id of an array in the value

    def narrowed(self, selection: Selection) -> Any:
        """Return a fresh copy of what is selected."""
        return self._narrowed(self.value, selection)

    def _narrowed(self, value: Any, selection: Selection) -> Any:
        if isinstance(value, dict) and not selection.is_whole:
            children = selection.children
            return {n: self._narrowed(value[n], children[n]) for n in children if n in value}
        if isinstance(value, list) and selection.members is not None:
            if id(value) not in self._member_texts:
                self._member_texts[id(value)] = set(map(member_text, value))
            return sorted_members(selection.members & self._member_texts[id(value)])
        return parse_value(compact_text(value)) if isinstance(value, (dict, list)) else value


def shared_value(text: str) -> SharedValue:
    """Parse checked JSON text. The last few large values are kept for the changes that follow."""
    return _large_value(text) if len(text) > LARGE_CHARS else SharedValue(parse_value(text))


@functools.lru_cache(maxsize=8)
def _large_value(text: str) -> SharedValue:
    return SharedValue(parse_value(text))
