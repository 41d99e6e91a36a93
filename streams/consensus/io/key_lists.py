"""Lists linearizable keys by prefix, in pages. Each consensus group gives a page of its own."""

import json
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from streams.consensus.agent import GroupAgent
from streams.consensus.machine import Answer
from streams.consensus.scopes import KeySpaces, Place
from streams.consensus.views import Key, KeyPage

PAGE_CHARS_MAX: Final = 1 << 20  # a page ends with the key that passes it


class KeyQuery(NamedTuple):
    """Which keys are asked for: up to `limit` that begin with `prefix` and follow `after`."""

    prefix: str
    after: str
    limit: int


def group_page(query: KeyQuery, agent: GroupAgent, place: Place, spaces: KeySpaces) -> KeyPage:
    """Return a group's keys as its agent has read them."""
    names = sorted(query.prefix + rest for rest in agent.values(query.prefix))
    # A group also has a key of its own, and keeps those whose key-space has changed its scope.
    wanted = (name for name in names if name > query.after and spaces.is_at(name, place))
    return _first_page((_key(agent, place, name) for name in wanted), query.limit)


def merged_page(pages: Sequence[KeyPage], limit: int) -> KeyPage:
    """Return one page of several groups' pages. It ends where the first of them is cut off."""
    cut = min((page["next"] for page in pages if page["next"] is not None), default=None)
    keys = sorted((key for page in pages for key in page["keys"]), key=lambda key: key["key"])
    page = _first_page((key for key in keys if cut is None or key["key"] <= cut), limit)
    return KeyPage(keys=page["keys"], next=page["next"] or cut)


def shown_key(name: str, place: Place, answer: Answer) -> Key:
    """Return a group's answer as clients see it."""
    value = json.loads(answer.value or "null")
    return Key(key=name, scope=place.scope.value, value=value, version=answer.version)


def _key(agent: GroupAgent, place: Place, name: str) -> Key:
    key = shown_key(name, place, agent.look(name)[0])
    return key | {"has_lease": True} if agent.expires(name) else key


def _first_page(keys: Iterable[Key], limit: int) -> KeyPage:
    page: list[Key] = []
    chars = 0
    for key in keys:
        if len(page) == limit or chars >= PAGE_CHARS_MAX:
            return KeyPage(keys=page, next=page[-1]["key"])
        page.append(key)
        chars += len(json.dumps(key))
    return KeyPage(keys=page, next=None)
