"""Which keys and erasures a region's key topics hold, and which they have lost. Pure."""

from collections import defaultdict
from collections.abc import Set as AbstractSet


class KeyTopics:
    """Knows keys only by their ids. Only a key's last record in a topic outlasts compaction.

    Attributes:
        lost_keys: Were stored and not erased, and are in no topic now.
        lost_erasures: Were stored, and are in no topic now.
    """

    def __init__(self) -> None:
        self.lost_keys: set[str] = set()
        self.lost_erasures: set[str] = set()
        self._erased: set[str] = set()
        self._keys: defaultdict[str, set[str]] = defaultdict(set)  # all three by topic
        self._erasures: defaultdict[str, set[str]] = defaultdict(set)
        self._before_reading: dict[str, set[str]] = {}

    def note_key(self, topic: str, kid: str) -> None:
        """Take a record that holds a key."""
        self._keys[topic].add(kid)
        self._erasures[topic].discard(kid)
        self.lost_keys.discard(kid)
        self._check(kid)

    def note_erasure(self, topic: str, kid: str) -> None:
        """Take a record that erases a key."""
        self._keys[topic].discard(kid)
        self._erasures[topic].add(kid)
        self.lost_erasures.discard(kid)
        self.erase(kid)

    def erase(self, kid: str) -> None:
        """Count a key as erased, whether or not a topic says so."""
        self._erased.add(kid)
        self.lost_keys.discard(kid)
        self._check(kid)

    def begin_reading(self, topic: str) -> None:
        """Expect all of a topic's records again."""
        before = self._before_reading.setdefault(topic, set())
        before.update(self._keys.pop(topic, ()), self._erasures.pop(topic, ()))

    def end_reading(self, topic: str) -> None:
        """Count as lost what has not come again; idempotent."""
        for kid in self._before_reading.pop(topic, ()):
            self._check(kid)

    def keys_in(self, topic: str) -> AbstractSet[str]:
        """Return the keys that a topic holds; do not change them."""
        return self._keys.get(topic, frozenset())

    def erased_keys_in(self, topic: str) -> set[str]:
        """Return the keys that a topic still holds although they are erased."""
        return self._erased & self._keys[topic]

    def _check(self, kid: str) -> None:
        is_erased = kid in self._erased
        stored = self._erasures if is_erased else self._keys
        if not any(kid in kids for kids in (*stored.values(), *self._before_reading.values())):
            (self.lost_erasures if is_erased else self.lost_keys).add(kid)
