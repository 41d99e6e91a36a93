"""Recognises a running consumer that has not joined its group. Pure.

A consumer that calls `assign()` and commits, as Flink does, leaves its group without members. Kafka
does not tell when an offset was committed, so the only sign of it is that the offsets change.
"""

import math
from collections.abc import Collection, Hashable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

QUIET_S: Final = 6.0  # longer than the default of `auto.commit.interval.ms`

Commits = Mapping[Any, object]  # by partition


class Unrest(NamedTuple):
    """Offsets that count as still only if a look from `until_s` on finds them unchanged.

    Attributes:
        has_moved: They were seen to change. Otherwise they have only just been seen.
    """

    until_s: float = -math.inf
    has_moved: bool = False


@dataclass(slots=True)
class _Watched:
    commits: dict[Hashable, object] = field(default_factory=dict)
    unrest: Unrest = field(default_factory=Unrest)
    members_s: float = -math.inf  # of the last look, if that found members


class OffsetWatch:
    """The committed offsets of groups, by group and region, as one node has seen them."""

    def __init__(self) -> None:
        self._watched: dict[tuple[str, str], _Watched] = {}

    def see(
        self,
        key: tuple[str, str],
        commits: Commits,
        now_s: float,
        *,
        has_members: bool,
        is_pending: bool,
    ) -> None:
        """Note some or all of a group's commits, read before `now_s`.

        While a group has members, Kafka takes commits only from them. So those that it shows right
        after the members have left are their last ones, and there is nothing to wait for.
        """
        watched = self._watched.setdefault(key, _Watched())
        known, has_left = watched.commits, now_s - watched.members_s <= QUIET_S
        if has_members or (has_left and not is_pending):
            watched.unrest = Unrest()
        elif is_pending or any(known.get(tp, at) != at for tp, at in commits.items()):
            watched.unrest = Unrest(now_s + QUIET_S, has_moved=True)
        elif commits.keys() - known.keys():
            is_moving = watched.unrest.has_moved and now_s < watched.unrest.until_s
            watched.unrest = Unrest(now_s + QUIET_S, is_moving)
        known.update(commits)
        watched.members_s = now_s if has_members else -math.inf

    def note_own(self, key: tuple[str, str], commits: Commits) -> None:
        """Note what the offset sync has left there since `see`, which is no movement."""
        self._watched.setdefault(key, _Watched()).commits.update(commits)

    def unrest(self, key: tuple[str, str]) -> Unrest:
        """Return until when a group's offsets have to be watched."""
        return self._watched[key].unrest if key in self._watched else Unrest()

    def keep_only(self, groups: Collection[str]) -> None:
        """Forget all other groups."""
        self._watched = {key: w for key, w in self._watched.items() if key[0] in groups}
