"""Marks in `dwcp.settings` that say whose a mirror topic is, and where its records have been. Pure.

A topic is marked before it is created, and again with its id before anything else is done to it.
An existing topic is marked only if it never held a record, or if a partition has a stored position,
a place that the takeover from MirrorMaker has found, or an operator's decision. Of several marks
for one topic the first in the log counts, so two rules never fill it together.

Aliases and region names are chosen by each file, so they cannot show a loop. A mark's lineage
names each topic upstream by cluster id and topic id. Neither is enough alone: container images
share a cluster id, and a migration tool may keep topic ids.
"""

from collections.abc import Collection, Container, Iterator, Sequence
from enum import Enum, auto
from typing import Any, Final, NamedTuple

from connectors.topic_ids import may_be_same
from streams.settings_keys import SettingPrefix

MARKS: Final = SettingPrefix.MIRROR_MARK
HOPS_MAX: Final = 64
CREATION_MS: Final = 60_000  # a mark without a topic id holds off other rules for this long

SourceRef = tuple[str, str]  # source region and topic


class TopicRef(NamedTuple):
    """A topic in any cluster."""

    cluster_id: str
    name: str
    topic_id: str


class Mark(NamedTuple):
    """Says that a rule fills a topic.

    Attributes:
        target_id: The mirror topic's id; empty before it is created.
        lineage: The source topic, then the one that it mirrors, and so on.
    """

    target_id: str
    lineage: tuple[TopicRef, ...]
    marked_ms: int = 0

    def covers(self, topic_id: str) -> bool:
        """Tell whether it may be for the topic with this id."""
        return not self.target_id or may_be_same(self.target_id, topic_id)


def mark_key(target: str, source_ref: SourceRef) -> str:
    """Return the key of a mark; neither topics nor regions have a slash in their names."""
    return MARKS + "/".join((target, *source_ref))


class Marks:
    """The marks of one cluster."""

    def __init__(self) -> None:
        self._marks: dict[str, dict[SourceRef, Mark]] = {}  # by mirror topic, in the log's order

    def load(self, key: str, value: Any) -> None:
        """Apply a setting, named without `MARKS`; raises TypeError or ValueError."""
        target, region, topic = key.split("/")
        marks, source_ref = self._marks.setdefault(target, {}), (region, topic)
        if value is None:
            marks.pop(source_ref, None)
            return
        fields = dict(value)
        lineage = tuple(TopicRef(*ref) for ref in fields.get("lineage", ())[:HOPS_MAX])
        mark = Mark(str(fields.get("target_id")), lineage, int(fields.get("marked_ms", 0)))
        if source_ref in marks and not marks[source_ref].covers(mark.target_id):
            del marks[source_ref]  # it queues anew for another topic of this name
        marks[source_ref] = mark

    def clear(self) -> None:
        """Forget all marks."""
        self._marks.clear()

    def get(self, target: str, source_ref: SourceRef) -> Mark | None:
        """Return a rule's mark for a topic's name."""
        return self._marks.get(target, {}).get(source_ref)

    def has(self, target: str) -> bool:
        """Tell whether any rule has marked a topic's name."""
        return bool(self._marks.get(target))

    def owner(self, target: str, target_id: str, now_ms: int) -> SourceRef | None:
        """Return who has marked a topic first; its id is empty if it does not exist."""
        for source_ref, mark in self._marks.get(target, {}).items():
            is_creating = not mark.target_id and now_ms - mark.marked_ms < CREATION_MS
            if is_creating or (target_id and may_be_same(mark.target_id, target_id)):
                return source_ref
        return None

    def lineage(self, name: str, topic_id: str) -> tuple[TopicRef, ...]:
        """Return the topics upstream of one in this cluster; nothing unless it is mirrored."""
        marks = self._marks.get(name, {}).values()
        refs = (ref for mark in marks if mark.covers(topic_id) for ref in mark.lineage)
        return (*dict.fromkeys(refs),)[:HOPS_MAX]

    def items(self) -> Iterator[tuple[str, SourceRef, Mark]]:
        """Yield each mark with its mirror topic and source."""
        for target, marks in self._marks.items():
            yield from ((target, source_ref, mark) for source_ref, mark in marks.items())

    def of_source(self, region: str) -> Iterator[tuple[str, str]]:
        """Yield each marked mirror topic of a source region, with its source topic."""
        for target, marks in self._marks.items():
            yield from ((target, topic) for source, topic in marks if source == region)


class Loop(Enum):
    """How mirroring a topic would never end."""

    SELF = auto()  # the mirror topic is the source topic
    RING = auto()  # the mirror topic is upstream of the source topic
    SPIRAL = auto()  # the records came from this cluster, and would get a new topic each round


def loop_text(loop: Loop, topic: str) -> str:
    """Say why a topic is not mirrored."""
    return {
        Loop.SELF: f"source and target are one cluster, so {topic} would be mirrored into itself, "
        "which is a loop: check the bootstrap servers, or give the mirror topics a prefix",
        Loop.RING: f"the source mirrors {topic} from the topic that it would be written to, which "
        "is a loop: exclude it from one flow, or promote it at the source",
        Loop.SPIRAL: "it is a mirror topic, and its records came from this cluster",
    }[loop]


def is_standby_refusal(refusal: str, region: str) -> bool:
    """Tell whether a source refuses a topic because it mirrors that topic from our region."""
    return refusal.startswith(f"it is a copy of a topic of {region}:")  # 0.8.0 matches it too


def standby_text(refusal: str, topic: str, source: str, region: str) -> str:
    """Add the remedy to a refusal of that kind."""
    if not is_standby_refusal(refusal, region):
        return refusal
    return (
        f"it is a copy of a topic of {region}. To mirror it this way, run `dwcp mirror promote "
        f"{topic} --from {region} --to {source} --force` on a process that mirrors into {source}, "
        f"then `dwcp mirror reverse {topic} --from {source} --to {region}`. If it was recreated in "
        f"{region} and holds other records, save those and delete it first"
    )


def find_loop(lineage: Sequence[TopicRef], target: str, local: Container[TopicRef]) -> Loop | None:
    """Tell whether mirroring a topic leads back.

    Args:
        lineage: The source topic, and those upstream of it.
        target: The mirror topic's name.
        local: Those of `lineage` that are in the target cluster.
    """
    for hops, ref in enumerate(lineage):
        if ref in local and ref.name == target:
            return Loop.RING if hops else Loop.SELF
    return Loop.SPIRAL if any(ref in local for ref in lineage[1:]) else None


def yields_first(lineage: Sequence[TopicRef], target: str, local: Container[TopicRef]) -> bool:
    """Choose one flow of a ring to stop, where all began together: that into the lowest topic."""
    hops = next(n for n, ref in enumerate(lineage) if ref in local and ref.name == target)
    return lineage[hops] == min(lineage[: hops + 1])


def looks_returned(name: str, prefix: str, mirror_topics: Collection[str]) -> str:
    """Return the mirror topic of ours that a source topic's name contains; empty if there is none.

    This finds a loop through a cluster whose marks cannot be read, or through another replicator.
    """
    head, _, rest = name.rpartition(prefix)
    is_prefixed = head.endswith((".", "_", "-")) or prefix in head
    return prefix + rest if is_prefixed and prefix + rest in mirror_topics else ""
