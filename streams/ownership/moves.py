"""Decides when a partition with much state may move between two running nodes. Pure.

Such a partition stays with its owner until the successor has loaded it. Each step ends with the
node joining the group again:

1. The leader calls it `outgoing`. Its owner writes a snapshot and reports it as `saved`.
2. The leader calls it `loadable`. The successor loads that snapshot and reports it as `loaded`.
3. The leader assigns it to the successor.

The leader remembers nothing, so any member may fail at any step. A node reports a step that has
failed as done, because the steps only save time.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple, Self

_NONE: frozenset[int] = frozenset()


class Progress(NamedTuple):
    """What a member reports about moves.

    Attributes:
        generation: Of its last assignment.
        large: The partitions that it serves, if they would take long to load.
    """

    generation: int
    is_leaving: bool = False
    large: frozenset[int] = _NONE
    saved: frozenset[int] = _NONE
    loaded: frozenset[int] = _NONE

    @classmethod
    def from_json(cls, fields: object) -> Self | None:
        """Read a member's report, if it has one."""
        if not isinstance(fields, dict) or not isinstance(fields.get("generation"), int):
            return None
        sets = (_numbers(fields.get(name)) for name in ("large", "saved", "loaded"))
        return cls(fields["generation"], bool(fields.get("is_leaving")), *sets)


class Steps(NamedTuple):
    """What the leader tells a member about moves.

    Attributes:
        incoming: The partitions that it will get.
        outdated: Those that it still holds, although another member has owned them since.
    """

    outgoing: frozenset[int] = _NONE
    incoming: frozenset[int] = _NONE
    loadable: frozenset[int] = _NONE
    outdated: frozenset[int] = _NONE

    @classmethod
    def from_json(cls, fields: object) -> Self:
        """Read them; a member without steps gets none."""
        if not isinstance(fields, dict):
            return cls()
        return cls(*(_numbers(fields.get(name)) for name in cls._fields))


class _Move(NamedTuple):
    partition: int
    owner: str
    successor: str


def plan_steps(
    targets: Mapping[str, Iterable[int]],
    holds: Mapping[str, frozenset[int]],
    reports: Mapping[str, Progress],
) -> dict[str, Steps]:
    """Return each member's steps towards its target partitions; all are keyed by member id."""
    oldest_first = sorted(reports, key=lambda id_: (reports[id_].generation, id_))
    owners = {partition: id_ for id_ in oldest_first for partition in holds[id_]}
    moves = [
        _Move(partition, owner, successor)
        for successor, partitions in targets.items()
        for partition in partitions
        if (owner := owners.get(partition, successor)) != successor
        and partition in reports[owner].large
        and not reports[successor].is_leaving
    ]
    # All at once, or the first moves could change the targets of the others.
    if all(move.partition in reports[move.successor].loaded for move in moves):
        moves = []
    saved = {move.partition for move in moves if move.partition in reports[move.owner].saved}
    steps = {}
    for id_ in reports:
        outgoing = frozenset(move.partition for move in moves if move.owner == id_)
        incoming = frozenset(move.partition for move in moves if move.successor == id_)
        outdated = frozenset(partition for partition in holds[id_] if owners[partition] != id_)
        steps[id_] = Steps(outgoing, incoming, incoming & saved, outdated)
    return steps


def _numbers(value: object) -> frozenset[int]:
    return frozenset(n for n in value if isinstance(n, int)) if isinstance(value, list) else _NONE
