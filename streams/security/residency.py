"""Which topics and key-spaces may leave the region, and for where; asked before anything is sent.

A key-space is what an entity's id has before its first `/`. A change that a peer must not have
leaves a gap in its record that says nothing, so that all others keep their place in the log. Pure.
"""

from collections.abc import Collection, Mapping
from fnmatch import fnmatchcase
from typing import Final

from connectors.ciphertext.clear_text import is_clear_change, may_name
from connectors.encryption import KEYS_TOPIC
from connectors.log import LogRecord, RecordRange
from schemas.changes import WITHHELD, StateChange
from schemas.errors import EventError
from schemas.partitioning import key_space_of
from schemas.registry import Record, encode_event
from schemas.state_records import MARK, changes_of
from schemas.time_marks import MarkKind
from streams.topics import LOG, MERGED

Rules = Mapping[str, Collection[str]]
"""Regions by topic or key-space; none: it never leaves."""

INHERITED: Final = "inherited-residency/"  # of keys in dwcp.settings: `<topic>/<origin>`

_GAP: Final[Record] = {
    "change_id": "",
    "entity_id": "",
    "entity_type": "",
    "key_space": WITHHELD,
    "operation": "delete",
    "document": None,
    "deltas": [],
    "hybrid_timestamp": None,
    "origin_region": "",
}


class Residency:
    """The rules of one region.

    Args:
        topics: By topic; `*` and `?` stand for any characters, and the strictest rule holds.
            `dwcp.keys` is held back by its name only: its keys are encrypted, and erasures go the
            same way.
        key_spaces: By key-space.
        clear_text: Key-spaces whose changes leave only if they are encrypted.
        is_replicated: Whether other regions get this region's state at all.

    Attributes:
        topics: As given; `key_spaces` likewise.
    """

    def __init__(
        self,
        topics: Rules | None = None,
        key_spaces: Rules | None = None,
        clear_text: Collection[str] = (),
        *,
        is_replicated: bool = True,
    ) -> None:
        self.topics = topics or {}
        self.key_spaces = key_spaces or {}
        self.clear_text = clear_text
        self._is_replicated = is_replicated
        self._inherited: dict[str, dict[str, Collection[str] | None]] = {}

    def inherit(self, own_region: str, key: str, regions: Collection[str] | None) -> None:
        """Take the rule of another region whose service log this one may continue."""
        topic, origin = key.split("/")
        if origin != own_region:
            self._inherited.setdefault(topic, {})[origin] = regions

    def inherited_refusal(self, topic: str, target: str) -> str:
        """Return why another origin's rule keeps a service log from a region; empty if none."""
        for origin, regions in self._inherited.get(topic, {}).items():
            if regions is not None and target not in regions:
                return f"residency.topics of {origin}: {topic} {_where(regions)}"
        return ""

    def allowed_regions(self, topic: str) -> frozenset[str] | None:
        """Return where this region's own rules let a topic go; None if anywhere."""
        rules = self.topics.items()
        limits = [frozenset(regions) for pattern, regions in rules if fnmatchcase(topic, pattern)]
        return frozenset.intersection(*limits) if limits else None

    def refusal(self, topic: str, target: str) -> str:
        """Return why a topic must not be copied to a region; empty if it may."""
        for pattern, regions in self.topics.items():
            is_meant = fnmatchcase(topic, pattern) and (topic != KEYS_TOPIC or pattern == topic)
            if is_meant and target not in regions:
                return f"residency.topics: {pattern} {_where(regions)}"
        if is_merged(topic):
            return self.state_refusal(target)
        if topic.startswith(LOG):
            return self._key_space_refusal(target)
        return self.inherited_refusal(topic, target)

    def state_refusal(self, target: str) -> str:
        """Return why a region must not have all entities; empty if it may."""
        if not self._is_replicated:
            return "state.replicated: this region keeps its state to itself"
        if self.clear_text:
            return f"encryption.clear_text: it may hold clear text of {min(self.clear_text)}"
        return self._key_space_refusal(target)

    def _key_space_refusal(self, target: str) -> str:
        if kept := self.kept_from(target):
            return f"residency.key_spaces: it may hold {kept[0]}, which must not be in {target}"
        return ""

    def withhold(self, ranges: list[RecordRange], peer: str) -> tuple[list[RecordRange], int]:
        """Return records of the state topic as a peer may have them, and how many were changed."""
        kept = self.kept_from(peer)
        if not kept and not self.clear_text:
            return ranges, 0
        count = 0
        found = []
        for part in ranges:
            records = [_without(record, kept, self.clear_text) for record in part.records]
            count += sum(a is not b for a, b in zip(records, part.records, strict=True))
            found.append(part._replace(records=records))
        return found, count

    def is_free(self, record: LogRecord) -> bool:
        """Tell whether a record of the state topic may go anywhere."""
        return _without(record, list(self.key_spaces), self.clear_text) is record

    def to_json(self) -> dict[str, dict[str, list[str]]]:
        """Return the rules as JSON values."""
        return {
            name: {what: sorted(regions) for what, regions in sorted(rules.items())}
            for name, rules in (("topics", self.topics), ("key_spaces", self.key_spaces))
        }

    def may_have(self, peer: str, entity_id: str) -> bool:
        """Tell whether an entity, or its id, may go to a region."""
        return key_space_of(entity_id) not in (*self.kept_from(peer), *self.clear_text)

    def kept_from(self, peer: str) -> list[str]:
        """Return the key-spaces that a region must not have."""
        return [space for space, regions in self.key_spaces.items() if peer not in regions]


def is_merged(topic: str) -> bool:
    """Tell whether a topic is `dwcp.merged` or a copy of it, over however many regions."""
    return f".{topic}".endswith(f".{MERGED}")


def _where(regions: Collection[str]) -> str:
    return f"may only go to {', '.join(sorted(regions))}" if regions else "never leaves its region"


def _without(record: LogRecord, kept: Collection[str], clear_text: Collection[str]) -> LogRecord:
    """Return a record without the changes of some key-spaces; the same one if it has none.

    One that names such a key-space and cannot be read does not leave at all.
    """

    def stays(change: StateChange) -> bool:
        space = key_space_of(change["entity_id"])
        return space in kept or (space in clear_text and is_clear_change(change))

    text = (record.value or b"") + (record.key or b"")
    if not may_name(text, (f"{space}/" for space in (*kept, *clear_text))):
        return record
    try:
        producer, changes = changes_of(record.value, "")
    except EventError:
        return record._replace(key=None, value=MARK, headers=(MarkKind.TIME_ONLY.header,))
    left = [_GAP if stays(one) else one for one in changes]
    if _GAP not in left:
        return record
    batch = {"producer": producer, "changes": left}
    return record._replace(key=None, value=encode_event("StateBatch", batch), headers=())
