"""Turns a misplaced change into a record for its entity's partition. Pure.

A change is *misplaced* if its producer chose another partition of `dwcp.state` than its entity's.
It takes effect only as its *rerouted* copy, which lands later. So the copy is marked late, like a
replayed dead letter: it replaces only what is older than its timestamp. Where that would undo a
later write, its review refuses it: `streams.state.rules.overtaking`.
"""

import json
from collections.abc import Mapping
from typing import Final, NamedTuple

from connectors import tracing
from connectors.log import Headers, LogRecord, NewRecord
from schemas.changes import DRIFT_MS_MAX, LATE, LATE_BLIND, REROUTED, StateChange, check_change
from schemas.clocks import pack_stamp, stamp_wall_ms
from schemas.errors import WrongRegionError
from schemas.field_writes import CONTRIBUTING, needs_seen
from schemas.lifetimes import split_lifetime
from schemas.registry import encode_event
from schemas.stamp_counts import REROUTED_STEP, RESCUE_COUNT_MIN, count_of
from streams.state.records.conversion import original_offset
from streams.state.records.dead_letters import Place
from streams.topics import STATE

RESENT_HEADER: Final = "dwcp-resent"
"""Names where a change stood before. No release replays a dead letter that has such a copy."""
CONDITIONAL_HEADER: Final = "dwcp-conditional"
"""Marks a write whose condition has held. No copy may act as if it had come before that."""
CLOCKS_MS: Final = 3_600_000  # how far the clock that dated a change may be ahead of our Kafka's


class Misplaced(NamedTuple):
    """A valid change, and where it stands.

    Attributes:
        stamp: The hybrid timestamp that it would have had in its entity's partition.
        target: That partition.
    """

    place: Place
    record: LogRecord
    producer: str
    change: StateChange
    stamp: int
    target: int

    @property
    def is_converted(self) -> bool:
        """Whether a node has written its record, for an earlier one in another format."""
        return original_offset(self.record) is not None

    @property
    def written_ms(self) -> int:
        """When Kafka took it from its producer."""
        if self.is_converted:
            return min(stamp_wall_ms(self.stamp), self.record.record_time_ms)
        return self.record.record_time_ms

    @property
    def contributes(self) -> bool:
        """Whether it adds what a later discard or concurrent write has to see."""
        return any(delta["operation"] in CONTRIBUTING for delta in self.change["deltas"])


class LastStamps(NamedTuple):
    """The last timestamps given to a partition's changes. Conversions lag, so they have theirs."""

    plain: int = 0
    converted: int = 0


class DetourNote(NamedTuple):
    """What the owners of a partition tell their successors about its misplaced changes.

    Attributes:
        offset: Those before it have their copies or dead letters.
        end: Snapshots may cover others up to here.
        latest_ms: No record before `offset` is later, unless the log has been truncated since.
        topic_id: Of `dwcp.state`.
    """

    offset: int = 0
    end: int = 0
    latest_ms: int = 0
    stamps: LastStamps = LastStamps()
    topic_id: str = ""

    def covers(self, record: LogRecord) -> bool:
        """Tell whether a record's misplaced changes are dealt with."""
        return record.offset < self.offset and record.record_time_ms <= self.latest_ms

    def encode(self) -> bytes:
        """Write it as JSON."""
        return json.dumps(self._asdict()).encode()

    @classmethod
    def decode(cls, text: str) -> "DetourNote":
        """Read what `encode` wrote, in this release or a later one."""
        fields = json.loads(text)
        fields["stamps"] = LastStamps(*fields["stamps"])
        return cls(*(fields[name] for name in cls._fields))


def checked_stamp(change: StateChange, region: str, record_time_ms: int, merge_rules: int) -> int:
    """Return a change's timestamp; raises `EventError` if its own partition would refuse it."""
    whole = split_lifetime(change, merge_rules)
    stamp = check_change(whole, record_time_ms, clamps=merge_rules > 1)
    if change["origin_region"] != region:
        raise WrongRegionError(
            f"origin_region = {change['origin_region']!r} in the log of {region!r}: "
            "configure the producer with its own region"
        )
    return stamp


def in_log_order(misplaced: Misplaced, last: LastStamps) -> tuple[int, LastStamps]:
    """Return a change's timestamp under merge rules 2, where a partition's later write wins.

    A late change wins only by its timestamp, so each gets a greater one than its predecessor.
    """
    change = misplaced.change
    is_base = change.get("base_version") is not None  # later patches name it by its timestamp
    if is_base or change["change_id"].endswith(LATE):
        return misplaced.stamp, last
    previous = last.converted if misplaced.is_converted else last.plain
    stamp = pack_stamp(misplaced.written_ms)
    is_plausible = stamp_wall_ms(previous) <= misplaced.record.record_time_ms + DRIFT_MS_MAX
    if is_plausible:  # else a broker's clock has been set back
        stamp = max(stamp, previous + REROUTED_STEP)
    if count_of(stamp) >= RESCUE_COUNT_MIN - REROUTED_STEP:
        stamp = pack_stamp(stamp_wall_ms(stamp) + 1)
    if misplaced.is_converted:
        return stamp, last._replace(converted=stamp)
    return stamp, last._replace(plain=stamp)


def lacks_seen(misplaced: Misplaced, region: str) -> bool:
    """Tell whether a discard or concurrent write does not say how much of our log it affects."""
    return needs_seen(misplaced.change["deltas"]) and region not in _seen(misplaced, region)


def rerouted(misplaced: Misplaced, region: str, stamp: int, seen_end: int | None) -> NewRecord:
    """Return a change's copy. With `seen_end`, it spares the target's inserts from there on."""
    change = misplaced.change.copy()
    seen = _seen(misplaced, region)
    suffix = LATE_BLIND if not seen and needs_seen(change["deltas"]) else LATE
    if not change["change_id"].endswith(LATE):
        suffix = REROUTED + suffix
    change["change_id"] = change["change_id"].removesuffix(LATE) + suffix
    change["hybrid_timestamp"] = stamp
    if seen_end is not None:
        seen = {**seen, region: seen_end}
    change["seen"] = [{"region": name, "offset": offset} for name, offset in seen.items()]
    value = encode_event("StateBatch", {"producer": misplaced.producer, "changes": [change]})
    source = resent_source(misplaced.record.record_time_ms, misplaced.place.key.decode(), 0)
    headers = (*_only_trace(misplaced.record), (RESENT_HEADER, source))
    return NewRecord(change["entity_id"].encode(), value, headers)


def resent_source(record_time_ms: int, letter_name: str, index: int) -> bytes:
    """Return the value of `RESENT_HEADER` for one change of a dead letter."""
    return json.dumps([record_time_ms, letter_name, index]).encode()


def resent_place(copy: LogRecord) -> tuple[int, int] | None:
    """Return the partition and offset of the record of our log that a copy stands for."""
    try:
        _, letter_name, _ = json.loads(dict(copy.headers)[RESENT_HEADER])
        topic, number, offset, _ = letter_name.split("/")
        return (int(number), int(offset)) if topic == STATE else None
    except (AttributeError, KeyError, TypeError, ValueError):
        return None


def _only_trace(record: LogRecord) -> Headers:
    """Return a record's trace. A batch with several does not say whose each is."""
    match [value for name, value in record.headers if name == tracing.HEADER]:
        case [trace] if tracing.checked(trace.decode(errors="replace")):
            return ((tracing.HEADER, trace),)
    return ()


def _seen(misplaced: Misplaced, region: str) -> Mapping[str, int]:
    """Leave out the offset that a conversion has added, which is of the wrong partition."""
    added = (region, original_offset(misplaced.record))
    pairs = ((one["region"], one["offset"]) for one in misplaced.change.get("seen") or ())
    return dict(pair for pair in pairs if pair != added)
