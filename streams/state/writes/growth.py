"""Each edit of an array may fit into an amendment, although all that are under way do not. Pure."""

from collections import Counter
from collections.abc import Iterable

from schemas.changes import StateChange, dump_text
from streams.state.rules import patch_review
from streams.state.writes.deciding import Decision


class Growth:
    """The bytes that the edits under way may add to their entities."""

    def __init__(self) -> None:
        self._bytes = Counter[str]()

    def add(self, decision: Decision, changes: Iterable[StateChange]) -> Counter[str]:
        """Count a decision's changes, and return what to `remove` once they are reviewed."""
        added_bytes = Counter[str]()
        for change in changes:
            if change["entity_id"] in decision.amendment_bytes:
                added_bytes[change["entity_id"]] += len(dump_text(change["deltas"]).encode())
        self._bytes += added_bytes
        return added_bytes

    def remove(self, added_bytes: Counter[str]) -> None:
        """Undo an `add`."""
        self._bytes -= added_bytes

    def may_overflow(self, decision: Decision) -> bool:
        """Tell whether the edits under way could get a decision's own refused."""
        return bool(self._bytes) and any(
            amendment_bytes + self._bytes[entity_id] > patch_review.VALUE_BYTES_MAX
            for entity_id, amendment_bytes in decision.amendment_bytes.items()
            if entity_id in self._bytes
        )
