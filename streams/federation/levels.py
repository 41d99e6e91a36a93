"""The levels of a region's nodes, and whom a feature waits for. Pure. See `schemas.levels`."""

import shlex
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from schemas.errors import UpgradeAwaitedError
from schemas.levels import OWN_LEVEL, RELEASES, UNANNOUNCED_LEVEL, Feature
from schemas.wording import shown_names
from streams.ownership.assignment import Member

START: Final = "start"
RETIRE: Final = "retire"
NAMES_MAX: Final = 100  # of each kind, in a status or a message


class NodeLevels:
    """Knows every node of a region, because each release notes its starts in the audit log.

    For example, `a-1` and `a-2` have started with level 2, and then `a-1` again with level 3. The
    region has level 2, whether `a-2` runs or not, until that starts with level 3 or is retired.

    Attributes:
        members: Of our consumer group. They count whatever the audit log says.
    """

    def __init__(self) -> None:
        self.members: Collection[Member] = ()
        self._older: dict[str, int] = {}  # the nodes whose last start had a level below ours

    @property
    def older(self) -> dict[str, int]:
        """The levels below ours, by node."""
        older = dict(self._older)
        for member in self.members:
            older[member.node] = min(member.level, older.get(member.node, OWN_LEVEL))
        return {node: level for node, level in older.items() if level < OWN_LEVEL}

    @property
    def absent(self) -> set[str]:
        """The older nodes that are not in our group: stopped, or in a group of their own."""
        return self._older.keys() - {member.node for member in self.members}

    def note(self, act: Mapping[str, object]) -> None:
        """Take the next act of the audit log."""
        match act:
            case {"act": kind, "node": str(node)} if kind == START:
                level = act.get("level")
                self._older[node] = level if isinstance(level, int) else UNANNOUNCED_LEVEL
                if self._older[node] >= OWN_LEVEL:
                    del self._older[node]
            case {"act": kind, "content": {"nodes": list(nodes)}} if kind == RETIRE:
                for node in nodes:
                    self._older.pop(str(node), None)


class Awaited(NamedTuple):
    """Who is below some level; each list is sorted.

    Attributes:
        nodes: Of our region.
        absent: Those of `nodes` that are not in our consumer group.
        regions: Other regions.
        unheard: Further regions, which have left, or have never told their level.
    """

    nodes: list[str]
    absent: list[str]
    regions: Sequence[str] = ()
    unheard: Sequence[str] = ()

    @property
    def text(self) -> str:
        """Whom to upgrade, and what to do about nodes that are gone."""
        parts = []
        if self.nodes:
            parts.append(f"upgrade {shown_names(self.nodes, NAMES_MAX)}")
        if self.absent:
            options = " ".join(f"--node {shlex.quote(node)}" for node in self.absent[:NAMES_MAX])
            parts.append(f"retire what is gone for good: `dwcp federation leave {options}` here")
        if self.regions:
            regions = shown_names(self.regions, NAMES_MAX)
            parts.append(f"upgrade or retire the older nodes of {regions}")
        if self.unheard:
            unheard = shown_names(self.unheard, NAMES_MAX)
            parts.append(f"link with {unheard}, whose level is unknown")
        return "; ".join(parts)

    def refuse(self, feature: Feature) -> None:
        """Raise `UpgradeAwaitedError` if anybody is awaited."""
        if any(self):
            release = RELEASES[feature.level]
            raise UpgradeAwaitedError(f"{feature.name} needs release {release}: {self.text}")
