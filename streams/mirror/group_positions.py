"""Where a consumer group stands at its home, as other regions learn it. Pure."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from operator import itemgetter
from typing import Any, Final, NamedTuple

from schemas.registry import Record
from streams.mirror.groups import Origin


class HomePosition(NamedTuple):
    """A group's position in one partition. Nodes of release 0.1.0 report only `offset`.

    Attributes:
        offset: Translated to the origin's offsets; None if the reporting node cannot do that.
        name: The topic that the group reads at its home: the origin, or a mirror topic.
        committed: Its offset in that topic; None if it has committed only in other partitions.
        topic_id: Of the origin topic that `offset` belongs to.
        copied_to: If `name` is a mirror topic, the origin's offset that it has reached.
        is_owner: The reporting node is in charge of the partition, so its word counts.
        error: Why there is no `offset`.
    """

    offset: int | None
    name: str = ""
    committed: int | None = None
    metadata: str = ""
    topic_id: str = ""
    copied_to: int | None = None
    is_compacted: bool = False
    is_owner: bool = False
    error: str = ""

    def commit_json(self) -> dict[str, Any]:
        """Return the commit as the home's Kafka has it."""
        return {"home_topic": self.name, "home_committed": self.committed}


_FIELDS: Final = itemgetter(*HomePosition._fields)


@dataclass(frozen=True, slots=True)
class HomeGroup:
    """A group at its home; with members, it may have committed more since."""

    has_members: bool
    positions: Mapping[Origin, HomePosition] = field(default_factory=dict)
    error: str = ""

    @property
    def offsets(self) -> dict[Origin, int]:
        """The committed positions that are known, in the origins' offsets."""
        return {
            origin: position.offset
            for origin, position in self.positions.items()
            if position.offset is not None and position.committed is not None
        }

    def to_record(self, group: str) -> Record:
        """Return it as a `MirrorGroup`, in which only `has_members` can prevent a failover."""
        has_error = bool(self.error) or any(position.error for position in self.positions.values())
        offsets = [{**origin._asdict(), "offset": at} for origin, at in self.offsets.items()]
        return {"group": group, "has_members": self.has_members or has_error, "offsets": offsets}

    def to_json(self) -> dict[str, Any]:
        """Return it for a query reply."""
        positions = [[origin, position._asdict()] for origin, position in self.positions.items()]
        return {"has_members": self.has_members, "positions": positions, "error": self.error}

    @classmethod
    def from_json(cls, report: Mapping[str, Any]) -> "HomeGroup":
        """Read what `to_json` returned."""
        positions = {
            Origin(*origin): HomePosition(*_FIELDS(fields))
            for origin, fields in report["positions"]
        }
        return cls(report["has_members"], positions, report["error"])


def merge_replies(replies: Iterable[Mapping[str, HomeGroup]]) -> dict[str, HomeGroup]:
    """Merge the groups that the nodes of a region report."""
    merged: dict[str, HomeGroup] = {}
    for name, group in (item for reply in replies for item in reply.items()):
        before = merged.setdefault(name, group)
        if before is group:
            continue
        positions = dict(before.positions)
        for origin, position in group.positions.items():
            if position.is_owner or origin not in positions:
                positions[origin] = position
        has_members = before.has_members or group.has_members
        merged[name] = HomeGroup(has_members, positions, before.error or group.error)
    return merged
