"""How a change carries `ttl_s`: as its last delta, whose path is no JSON Pointer. Pure.

So the Avro schemas stay as they are, and merge rules 1 reject the change as every release does.
"""

from collections.abc import Mapping
from typing import Any, Final

from schemas.changes import FieldDelta, StateChange
from schemas.errors import InvalidChangeError, MalformedEventError

TTL: Final = "ttl_s"
TTL_S_MAX: Final = 10 * 365 * 86_400
NEEDS_RULES_2: Final = "it was written under merge rules 1: upgrade all nodes, and replay it"
_REMEDY: Final = f"give seconds above 0 and up to {TTL_S_MAX:,}, or null to end the lifetime"
_NOT_ON_DELETE: Final = "a delete takes no lifetime: leave it out"


def lifetime_deltas(written: Mapping[str, Any]) -> list[FieldDelta]:
    """Return the delta for the `ttl_s` of a change in JSON, if any; raises `InvalidChangeError`."""
    if TTL not in written:
        return []
    delta: FieldDelta = {"path": TTL, "operation": "set", "value": written[TTL]}
    if not is_lifetime(delta):
        raise InvalidChangeError(TTL, written[TTL], _REMEDY)
    if written.get("document", {}) is None:
        raise InvalidChangeError(TTL, written[TTL], _NOT_ON_DELETE)
    return [delta]


def is_lifetime(delta: FieldDelta) -> bool:
    """Tell whether a delta is a valid `ttl_s`."""
    ttl_s: Any = delta["value"]
    return (delta["path"], delta["operation"]) == (TTL, "set") and (
        ttl_s is None or (type(ttl_s) in (int, float) and 0 < ttl_s <= TTL_S_MAX)
    )


def split_lifetime(change: StateChange, merge_rules: int = 2) -> StateChange:
    """Move a change's lifetime from its deltas to `ttl_s`; raises `MalformedEventError`."""
    if not change["deltas"] or change["deltas"][-1]["path"] != TTL or "steps" in change:
        return change
    *deltas, last = change["deltas"]
    ttl_s: Any = last["value"]
    if merge_rules == 1:
        remedy = NEEDS_RULES_2
    elif change["operation"] == "delete":
        remedy = _NOT_ON_DELETE
    elif not is_lifetime(last):
        remedy = _REMEDY
    else:
        return {**change, "deltas": deltas, TTL: ttl_s}
    raise MalformedEventError(f"{TTL} = {ttl_s!r:.100}: {remedy}")


def join_lifetime(change: StateChange) -> StateChange:
    """Undo `split_lifetime`."""
    if TTL not in change:
        return change
    joined = change.copy()
    joined["deltas"] = [*change["deltas"], *lifetime_deltas({TTL: joined.pop(TTL)})]
    return joined
