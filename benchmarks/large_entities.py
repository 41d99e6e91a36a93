"""CPU time of every operation on an entity of many members, without Kafka and sockets.

`benchmarks.change_cost --members` runs this file as a script, also against an earlier commit's
packages. So it imports only what those have, and writes one JSON line for each measurement.
"""

import contextlib
import json
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from schemas.amendments import SWITCH
from schemas.changes import dump_document
from schemas.errors import ConflictError
from schemas.field_writes import field_deltas
from schemas.registry import encode_event
from streams.state.admin.backup import typed_fields
from streams.state.crdt.outcomes import Position
from streams.state.crdt.partition import PartitionState
from streams.state.rules.amending import Amending
from streams.state.rules.trial import Trial
from streams.state.writes.conditions import etag_of

SIZES: Final = (1_000, 10_000)
CAP_S: Final = 5
ARRAY_BATCH: Final = "batch: patch array elements"
_ENTITY: Final = "large"
_NOW_MS: Final = 1_800_000_000_000

Written = dict[str, Any]


class Case(NamedTuple):
    """What another region has written before, and the changes that are measured."""

    before: Sequence[Written]
    changes: Sequence[Written]


def cases(size: int) -> dict[str, Case]:
    """Return single changes of all members, and batches of one change for every tenth member."""
    names = [f"m{number}" for number in range(size)]
    ones = {f"/map/{name}": 1 for name in names}
    top_ones = {f"/{name}": 1 for name in names}
    inner = {f"/map/{name}/0": 2 for name in names}
    elements = {f"/list/{number}": 1 for number in range(size)}
    zeros: Written = {"document": {"map": dict.fromkeys(names, 0)}}
    array: Written = {"document": {"list": names}}
    inserted: Written = {"insert": {"/list": names}}
    discards = [{"discard": {"/list": [name]}} for name in names[::10]]
    paths = list(ones)[::10]
    return {
        "put over fields": Case([{"patch": ones}], [zeros]),
        "put beside counters": Case([array, {"add": top_ones}], [zeros]),
        "delete": Case([{"add": ones}, inserted], [{"document": None}]),
        "patch": Case([zeros], [{"patch": ones}]),
        "patch over nested fields": Case([{"patch": inner}], [{"patch": ones}]),
        "remove": Case([{"patch": {"/map": zeros["document"]["map"]}}], [{"remove": list(ones)}]),
        "add": Case([{"document": dict.fromkeys(names, 0)}], [{"add": top_ones}]),
        "concurrent": Case([{"concurrent": ones}], [{"concurrent": ones}]),
        "insert": Case([{"document": {}}], [inserted]),
        "discard from a set": Case([inserted], [{"discard": {"/list": names}}]),
        "discard from an array": Case([array], [{"discard": {"/list": names}}]),
        "patch array elements": Case([array], [{"patch": elements}]),
        "remove array elements": Case([array], [{"remove": ["/list/0"] * size}]),
        "patch many arrays": Case(
            [{"document": {"map": {name: [1] for name in names}}}], [{"patch": inner}]
        ),
        "refused change": Case([array, {"add": ones}], [{"patch": ones, "add": {"/list/x": 1}}]),
        "batch: patch counters": Case([{"add": ones}], [{"patch": {path: 5}} for path in paths]),
        "batch: remove": Case([{"patch": ones}], [{"remove": [path]} for path in paths]),
        "batch: add": Case([zeros], [{"add": {path: 1}} for path in paths]),
        "batch: insert": Case([inserted], [{"insert": {"/list": [path]}} for path in paths]),
        "batch: discard from a set": Case([inserted], discards),
        "batch: discard from an array": Case([array], discards),
        ARRAY_BATCH: Case([array], [{"patch": {path: 1}} for path in list(elements)[::10]]),
    }


class Regions:
    """One partition at the origin of some changes, and at a peer."""

    def __init__(self, before: Sequence[Written]) -> None:
        self.origin = PartitionState(0, 1)
        self.peer = PartitionState(0, 1)
        self._amending = Amending("origin", self.origin)
        for state in (self.origin, self.peer):
            for region in ("origin", "peer"):
                state.apply(SWITCH, Position(region, 0, _NOW_MS))
            state.apply(_batch("peer", before), Position("peer", 1, _NOW_MS))

    def post(self, changes: Sequence[Written]) -> None:
        """Check changes as `POST /state` does, and produce them unless one is refused."""
        trial = Trial(self.origin.entity(_ENTITY), self.origin, "origin", _NOW_MS + 1 << 16, None)
        with contextlib.suppress(ConflictError):
            checked = [
                trial.run({"entity": _ENTITY, **change}, is_last=change is changes[-1])
                for change in changes
            ]
            self.produce([change for change in checked if change], seen_end=2)

    def produce(self, changes: Sequence[Written], seen_end: int = 0) -> None:
        """Apply one record and its amendments in both regions; `seen_end` is of the peer's log."""
        self._append(_batch("origin", changes, seen_end))
        for amendment in self._amending.take():
            record = encode_event("Amendment", amendment.draft.to_record(_ENTITY))
            amendment.offset = self._append(record)
        self._amending.forget_applied()

    def read(self) -> object:
        """Return what a read and a list show."""
        entity = self.peer.entity(_ENTITY)
        return entity.materialise(), etag_of(entity), typed_fields(entity)

    def _append(self, record: bytes) -> int:
        position = Position("origin", self.origin.vector.get("origin", 0), _NOW_MS + 1)
        outcome = self.origin.apply(record, position, self._amending)
        self.peer.apply(record, position)
        assert not outcome.rejected, outcome.rejected
        return position.offset


def _batch(region: str, changes: Sequence[Written], seen_end: int = 0) -> bytes:
    common = {
        "change_id": "bench/0",
        "entity_id": _ENTITY,
        "entity_type": "",
        "hybrid_timestamp": None,
        "origin_region": region,
        "seen": [{"region": "peer", "offset": seen_end}] if seen_end else [],
    }
    records = [common | _content(change) for change in changes]
    return encode_event("StateBatch", {"producer": "bench", "changes": records})


def _content(change: Written) -> dict[str, Any]:
    if "document" not in change:
        return {"operation": "patch", "document": None, "deltas": field_deltas(change)}
    if change["document"] is None:
        return {"operation": "delete", "document": None, "deltas": []}
    return {"operation": "put", "document": dump_document(change["document"]), "deltas": []}


def churned(size: int) -> Regions:
    """Return regions whose entity has had many fields, and has none now."""
    ones = {f"/map/m{number}": 1 for number in range(size)}
    return Regions([{"document": {}}, {"patch": ones}, {"remove": list(ones)}])


def _cpu_ms(work: Callable[..., object], *arguments: object) -> float:
    """Return how long a call takes, or the cap."""
    began = time.thread_time()
    signal.setitimer(signal.ITIMER_PROF, CAP_S)
    try:
        work(*arguments)
    except KeyboardInterrupt:
        if signal.getitimer(signal.ITIMER_PROF)[0]:
            raise
        return CAP_S * 1_000
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
    return (time.thread_time() - began) * 1_000


def _measurements(size: int) -> Iterator[tuple[str, float]]:
    """Yield the time of each case over HTTP or from a Kafka producer, whichever is slower."""
    for name, case in cases(size).items():
        slowest_ms = _cpu_ms(Regions(case.before).post, case.changes)
        if slowest_ms < CAP_S * 1_000:
            slowest_ms = max(slowest_ms, _cpu_ms(Regions(case.before).produce, case.changes))
        yield name, slowest_ms
    regions = churned(size)
    yield "first read after removals", _cpu_ms(regions.read)
    regions.produce([{"patch": {"/map/new": 1}}])
    yield "read after one more patch", _cpu_ms(regions.read)


def main() -> None:
    """Measure all cases."""
    signal.signal(signal.SIGPROF, signal.default_int_handler)  # no `except Exception` catches it
    for size in SIZES:
        for name, cpu_ms in _measurements(size):
            line = {"operation": name, "members": size, "cpu_ms": round(cpu_ms, 1)}
            print(json.dumps(line), flush=True)


if __name__ == "__main__":
    main()
