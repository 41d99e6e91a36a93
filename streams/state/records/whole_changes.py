"""Makes changes independent of their log, so that they can be written to another. Pure."""

from schemas.changes import StateChange, check_change
from schemas.errors import UnknownBaseError
from schemas.lifetimes import join_lifetime, split_lifetime
from schemas.patching import patched_text
from streams.state.crdt.bases import Base


class WholeChanges:
    """Given the changes of one partition in order, turns each chained patch into its put."""

    def __init__(self) -> None:
        self._bases: dict[tuple[str, str], Base] = {}  # by producer and entity

    def resolve(self, producer: str, change: StateChange, record_time_ms: int) -> StateChange:
        """Return a change that builds on no other; raises `EventError` if nodes refuse it."""
        change = split_lifetime(change)
        stamp = check_change(change, record_time_ms)
        key, base_version = (producer, change["entity_id"]), change.get("base_version")
        if base_version is None:
            return join_lifetime(change)
        if change["operation"] == "patch":
            base = self._bases.get(key)
            if base is None or base.stamp != base_version:
                raise UnknownBaseError(*key, base_version)
            document = patched_text(base.document, change["deltas"])
            change = {**change, "operation": "put", "document": document, "deltas": []}
        if change["document"] is not None:
            self._bases[key] = Base(stamp, change["document"])
        return join_lifetime({**change, "base_version": None})
