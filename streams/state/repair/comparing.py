"""Two regions compare partitions while both go on writing, and repair what differs. Pure.

The region that asks narrows down by sums where the two differ (`inventory`). Under
load most of that is on its way. An entity differs for certain when

1. the peer, when it answered, had applied all that we had applied when we asked, and
2. nobody wrote to ours from then until we had applied all that the peer had.

Then both are what the same writes made of them. Both regions join the two copies by the same rules,
unless one has changed meanwhile, and hold the same.

Both ends are generators. They yield a request (`VerifyRequest`) to get the answer, or the seconds
after which they want to go on.
"""

import math
from collections.abc import Callable, Collection, Generator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, TypeVar

from schemas.errors import MalformedMessageError
from schemas.levels import LARGE_TRANSFERS
from schemas.partitioning import key_space_of
from schemas.registry import Record
from streams.state.crdt.entity import Entity
from streams.state.crdt.entity_records import positions, vector_of
from streams.state.crdt.partition import PartitionState
from streams.state.crdt.store import StateStore
from streams.state.repair.copies import copy_bytes, copy_record, join_copies
from streams.state.repair.inventory import (
    ALL,
    Inventory,
    find,
    hashes,
    last_writes,
    pack,
    parts_of,
    unpack,
)

ASKED_MAX: Final = 1_000  # ranges or entities of one request
REPAIR_BYTES: Final = 262_144  # of one request, about
ANSWER_BYTES: Final = 8 << 20  # further copies wait for the next comparison
OLD_COPIES_BYTES_MAX: Final = 15 << 20  # 0.8.0 takes no pieces, and no message over 16 MiB
TRIES: Final = 20
WAIT_S: Final = 0.1

T = TypeVar("T")
Steps = Generator[Record | float, Any, T]


class Finding(NamedTuple):
    """An entity that differed and is the same now.

    Attributes:
        cause: `missing`, `damaged` (it was not what its own hash says), each `here` or `there`, or
            `different`.
        undecided: Paths with two values of one write; the empty one is the document.
    """

    partition: int
    entity: str
    cause: str
    undecided: tuple[str, ...]


@dataclass(slots=True)
class Verdict:
    """What a comparison came to.

    Attributes:
        partitions: That were compared.
        findings: What was repaired.
        unsettled: Entities of which nothing is known yet: they changed all the time, or one region
            is behind or has gaps. The next comparison looks at them again.
    """

    partitions: list[int] = field(default_factory=list)
    findings: list[Finding] = field(default_factory=list)
    unsettled: int = 0


class Comparing:
    """One region's end.

    Args:
        store: What it holds.
        on_repaired: Told of each entity that was repaired here.
        is_forked: Tells whether the peer has other writes than we at the same offsets of a
            partition. A repair would mix the two histories.
        unrefilled: Returns the key-spaces of a partition in which we lack withheld changes. A join
            would bring back what those have removed.
        level: Of the session.
    """

    def __init__(
        self,
        store: StateStore,
        on_repaired: Callable[[Entity], None],
        is_forked: Callable[[int], bool],
        unrefilled: Callable[[int], Collection[str]],
        level: int,
    ) -> None:
        self._store = store
        self._on_repaired = on_repaired
        self._is_forked = is_forked
        self._unrefilled = unrefilled
        has_pieces = level >= LARGE_TRANSFERS.level
        self._copies_bytes_max = math.inf if has_pieces else OLD_COPIES_BYTES_MAX
        self._inventory = Inventory()  # of the partition that a peer asks about

    def compare(self, partitions: Sequence[int]) -> Steps[Verdict]:
        """Compare partitions with a peer, and repair both."""
        verdict = Verdict()
        for partition in partitions:  # one by one: the less time passes, the less is on its way
            state = self._state(partition)
            if state is None:
                continue
            inventory = yield from _take_inventory(state)
            keys = yield from _narrow_down(partition, inventory)
            if keys is None:
                continue
            verdict.partitions.append(partition)
            for start in range(0, len(keys), ASKED_MAX):
                some = keys[start : start + ASKED_MAX]
                certain = yield from _settle(state, some, verdict)
                yield from self._repair(state, certain, verdict)
        return verdict

    def answer(self, request: Record) -> Steps[Record]:
        """Answer a peer that compares; yields no requests."""
        answer: Record = {"ranges": [], "vector": [], "suspects": b"", "copies": []}
        state = self._state(request["partition"])
        if state is None:
            return answer | {"is_held": False}
        if ALL in request["ranges"]:
            self._inventory = yield from _take_inventory(state)
        ours = self._inventory
        for one, theirs in _by_key(request["ranges"], request["sums"]).items():
            if ours.sums([one]) != [theirs]:
                keys, sums = ours.describe(one)
                answer["ranges"].append({"range": one, "keys": keys, "sums": sums})
        if request["suspects"]:
            answer["vector"] = positions(state.vector)
            answer["suspects"] = pack(hashes(state, unpack(request["suspects"])).values())
        size_bytes = 0
        for repair in request["repairs"]:
            room_bytes = self._copies_bytes_max - size_bytes
            copy = self._exchange(state, repair, room_bytes) if size_bytes < ANSWER_BYTES else None
            size_bytes += 0 if copy is None else copy_bytes(copy)
            answer["copies"].append(copy)
            yield 0.0
        return answer | {"is_held": True}

    def _state(self, partition: int) -> PartitionState | None:
        """Return a partition that is what its vector says."""
        state = self._store.partitions.get(partition)
        return None if state is None or state.buckets_ahead or self._is_forked(partition) else state

    def _repair(
        self, state: PartitionState, certain: Mapping[int, tuple[int, int]], verdict: Verdict
    ) -> Steps[None]:
        """Let both regions join their copies, some at a time."""
        if self._is_forked(state.partition):  # it became known during the comparison
            verdict.unsettled += len(certain)
            return
        left = dict(certain)
        while left:
            repairs: list[Record] = []
            size_bytes = 0
            while left and size_bytes < REPAIR_BYTES:
                key, (ours, theirs) = left.popitem()
                if hashes(state, [key])[key] != ours:
                    verdict.unsettled += 1
                    continue
                copy = copy_record(find(state, [key]).get(key))
                own_bytes = copy_bytes(copy)
                if own_bytes > self._copies_bytes_max or self._has_gaps(state, copy):
                    verdict.unsettled += 1
                    continue
                size_bytes += 100 + own_bytes
                repairs.append({"key": pack([key]), "sum": pack([theirs]), "copy": copy})
            answer = yield _request(state.partition, repairs=repairs)
            if len(answer["copies"]) != len(repairs):
                raise MalformedMessageError("an answer to other repairs")
            for repair, copy in zip(repairs, answer["copies"], strict=True):
                yield 0.0
                key = int.from_bytes(repair["key"], "little")
                is_refused = copy is None or self._has_gaps(state, copy)
                if is_refused or hashes(state, [key])[key] != certain[key][0]:
                    verdict.unsettled += 1
                    continue
                joined = join_copies(key, repair["copy"], copy)
                self._on_repaired(state.replace(joined.entity))
                found = joined.entity.entity_id, joined.cause, joined.undecided
                verdict.findings.append(Finding(state.partition, *found))

    def _exchange(self, state: PartitionState, repair: Record, room_bytes: float) -> Record | None:
        """Join a peer's copy with ours; return what ours was, None if it is not what was asked."""
        key, expected = (int.from_bytes(repair[name], "little") for name in ("key", "sum"))
        if hashes(state, [key])[key] != expected:
            return None
        ours = copy_record(find(state, [key]).get(key))
        if self._has_gaps(state, ours) or self._has_gaps(state, repair["copy"]):
            return None
        joined = join_copies(key, ours, repair["copy"]).entity
        if copy_bytes(ours) > room_bytes or state.is_resident(joined):
            return None
        self._on_repaired(state.replace(joined))
        return ours

    def _has_gaps(self, state: PartitionState, copy: Record) -> bool:
        if (entity := copy["entity"]) is None:
            return False
        return key_space_of(entity["entity_id"]) in self._unrefilled(state.partition)


def _take_inventory(state: PartitionState) -> Steps[Inventory]:
    inventory = Inventory()
    for _ in inventory.steps(state):
        yield 0.0
    return inventory


def _narrow_down(partition: int, ours: Inventory) -> Steps[list[int] | None]:
    """Return the keys of entities that seem to differ; None: the peer cannot compare them."""
    suspects: list[int] = []
    wanted = [ALL]
    while wanted:
        asked, wanted = wanted[:ASKED_MAX], wanted[ASKED_MAX:]
        answer = yield _request(partition, ranges=asked, sums=pack(ours.sums(asked)))
        if not answer["is_held"]:
            return None
        for found in answer["ranges"]:
            one, keys = found["range"], unpack(found["keys"])
            if one not in asked:
                raise MalformedMessageError(f"an answer to range {one}, which nobody asked for")
            if keys or not found["sums"]:
                here, theirs, into = ours.entities(one), _by_key(keys, found["sums"]), suspects
            else:
                parts = parts_of(one)
                here = dict(zip(parts, ours.sums(parts), strict=True))
                theirs, into = _by_key(parts, found["sums"]), wanted
            into += [key for key in {**here, **theirs} if here.get(key, 0) != theirs.get(key, 0)]
    return suspects


def _settle(
    state: PartitionState, keys: Sequence[int], verdict: Verdict
) -> Steps[dict[int, tuple[int, int]]]:
    """Return the hashes, ours and the peer's, of the entities that differ for certain."""
    certain: dict[int, tuple[int, int]] = {}
    for _ in range(TRIES):
        before, vector = last_writes(state, keys), dict(state.vector)
        answer = yield _request(state.partition, suspects=pack(keys))
        if not answer["is_held"]:
            break
        reached, theirs = vector_of(answer["vector"]), _by_key(keys, answer["suspects"])
        for _ in range(TRIES):
            if _covers(state.vector, reached):
                break
            yield WAIT_S
        if _covers(reached, vector) and _covers(state.vector, reached):
            ours, now = hashes(state, keys), last_writes(state, keys)
            still = {key for key in keys if before.get(key) == now.get(key)}
            certain |= {k: (ours[k], theirs[k]) for k in still if ours[k] != theirs[k]}
            keys = [key for key in keys if key not in still]
        if not keys:
            break
        yield WAIT_S
    verdict.unsettled += len(keys)
    return certain


def _request(partition: int, **parts: Any) -> Record:
    empty = {"ranges": [], "sums": b"", "suspects": b"", "repairs": []}
    return {"partition": partition, **empty, **parts}


def _by_key(keys: Sequence[int], sums: bytes) -> dict[int, int]:
    found = unpack(sums)
    if len(found) != len(keys):
        raise MalformedMessageError(f"{len(found)} sums of {len(keys)}")
    return dict(zip(keys, found, strict=True))


def _covers(one: Mapping[str, int], other: Mapping[str, int]) -> bool:
    """Tell whether all that `other` names had been applied where `one` was taken."""
    return all(one.get(region, 0) >= offset for region, offset in other.items())
