"""A region's restrictions as they are now, and the questions that its ways out put to the gate.

A change that a peer must not have leaves a gap in its record that says nothing, so that all others
keep their place in the log. Pure.
"""

from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Final, Self

from connectors.ciphertext.clear_text import is_clear_change, may_name
from connectors.log import LogRecord, RecordRange
from schemas.changes import WITHHELD, StateChange
from schemas.errors import EventError
from schemas.partitioning import key_space_of
from schemas.registry import Record, encode_event
from schemas.state_records import MARK, changes_of
from schemas.time_marks import MarkKind
from streams.security import gate
from streams.security.copy_notices import CopyNotices
from streams.security.gate import Entities, Mention, Restrictions, Rules, State, Target, Topic

# Programs import it from here.
from streams.security.gate import is_merged as is_merged  # noqa: PLC0414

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
    """The restrictions that bind one region. The arguments are those of `Restrictions`.

    Attributes:
        restrictions: What binds now. It can change, so do not keep a verdict.
        listeners: Called after each change.
        copy_notices: Tell of the rules that copies have inherited, while `dwcp.settings` cannot be
            read; else empty.
    """

    def __init__(
        self,
        topics: Rules | None = None,
        key_spaces: Rules | None = None,
        clear_text: Collection[str] = (),
        *,
        is_replicated: bool = True,
    ) -> None:
        self.listeners: list[Callable[[], None]] = []
        self.copy_notices: CopyNotices = {}
        self._set(Restrictions(topics or {}, key_spaces or {}, clear_text, is_replicated))

    @classmethod
    def of(cls, restrictions: Restrictions) -> Self:
        """Return one that begins with these restrictions."""
        residency = cls()
        residency.bind(restrictions)
        return residency

    @property
    def topics(self) -> Rules:
        """The rules by topic."""
        return self.restrictions.topics

    @property
    def key_spaces(self) -> Rules:
        """The rules by key-space."""
        return self.restrictions.key_spaces

    @property
    def clear_text(self) -> Collection[str]:
        """The key-spaces whose changes leave only if they are encrypted."""
        return self.restrictions.clear_text

    def bind(self, restrictions: Restrictions) -> None:
        """Replace the restrictions, and tell the listeners if they differ."""
        if restrictions != self.restrictions:
            self._set(restrictions)
            for listener in list(self.listeners):
                listener()

    def allowed_regions(self, topic: str) -> frozenset[str] | None:
        """Return where this region's own rules let a topic go; None if anywhere."""
        if not self._refusal(Topic(topic), Target.EVERYWHERE):
            return None
        named = self.restrictions.named_regions
        return frozenset(region for region in named if not self._refusal(Topic(topic), region))

    def refusal(self, topic: str, target: str | Target) -> str:
        """Return why a topic must not be copied to a region; empty if it may."""
        return self._refusal(Topic(topic), target)

    def state_refusal(self, target: str) -> str:
        """Return why a region must not have all entities; empty if it may."""
        return self._refusal(State.ANY, target)

    def log_refusal(self, target: str | Target) -> str:
        """Return why a region must not have our log or a state transfer, even with gaps."""
        return self._refusal(State.FILTERED, target)

    def entity_refusal(self, target: str, entity_id: str) -> str:
        """Return why an entity, or its id, must not go to a region; empty if it may."""
        return self._refusal(Entities(key_space_of(entity_id)), target)

    def may_have(self, peer: str, entity_id: str) -> bool:
        """Tell whether an entity, or its id, may go to a region."""
        return not self.entity_refusal(peer, entity_id)

    def may_mention(self, peer: str, entity_id: str) -> bool:
        """Tell whether a caller's request for an entity may be passed to a region."""
        return not self._refusal(Mention(key_space_of(entity_id)), peer)

    def kept_from(self, peer: str | Target) -> list[str]:
        """Return the key-spaces whose changes become gaps for a region, even if encrypted."""
        return [
            key_space
            for key_space in self.key_spaces
            if gate.refusal(self._for_gaps, Entities(key_space, is_encrypted=True), peer)
        ]

    def withhold(self, ranges: list[RecordRange], peer: str) -> tuple[list[RecordRange], int]:
        """Return records of the state topic as a peer may have them, and how many were changed.

        Ask `log_refusal` first.
        """
        suspects = self._suspects(peer)
        if not suspects:
            return ranges, 0
        changed_count = 0
        allowed = []
        for part in ranges:
            records = [self._with_gaps(record, suspects, peer) for record in part.records]
            changed_count += sum(a is not b for a, b in zip(records, part.records, strict=True))
            allowed.append(part._replace(records=records))
        return allowed, changed_count

    def is_free(self, record: LogRecord) -> bool:
        """Tell whether a record of the state topic may go anywhere."""
        if self.log_refusal(Target.EVERYWHERE):
            return False
        suspects = self._suspects(Target.EVERYWHERE)
        return self._with_gaps(record, suspects, Target.EVERYWHERE) is record

    def to_json(self) -> dict[str, dict[str, list[str]]]:
        """Return the rules as JSON values."""
        return {
            name: {what: list(regions) for what, regions in rules.items()}
            for name, rules in (("topics", self.topics), ("key_spaces", self.key_spaces))
        }

    def _set(self, restrictions: Restrictions) -> None:
        self.restrictions = restrictions
        # A gap is for ever. A log that is not replicated waits instead, and can follow later.
        self._for_gaps = replace(restrictions, is_replicated=True)

    def _refusal(self, content: gate.Content, target: str | Target) -> str:
        return str(gate.refusal(self.restrictions, content, target) or "")

    def _suspects(self, peer: str | Target) -> list[str]:
        """Return the key-spaces for which a record has to be opened."""
        return [*self.kept_from(peer), *self.clear_text]

    def _with_gaps(self, record: LogRecord, suspects: list[str], peer: str | Target) -> LogRecord:
        """Return a record without the changes that a region must not have; the same if it has none.

        A record that names a suspect key-space and cannot be read does not leave at all.
        """
        text = (record.value or b"") + (record.key or b"")
        if not may_name(text, (f"{key_space}/" for key_space in suspects)):
            return record
        try:
            producer, changes = changes_of(record.value, "")
        except EventError:
            return record._replace(key=None, value=MARK, headers=(MarkKind.TIME_ONLY.header,))
        allowed = [_GAP if self._is_kept(change, peer) else change for change in changes]
        if _GAP not in allowed:
            return record
        batch = {"producer": producer, "changes": allowed}
        return record._replace(key=None, value=encode_event("StateBatch", batch), headers=())

    def _is_kept(self, change: StateChange, peer: str | Target) -> bool:
        key_space = key_space_of(change["entity_id"])
        is_encrypted = key_space in self.clear_text and not is_clear_change(change)
        return gate.refusal(self._for_gaps, Entities(key_space, is_encrypted), peer) is not None
