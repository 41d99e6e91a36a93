"""Which tables have dead letters that were not replayed, here and in other regions. Pure.

A dead letter's row is lacking in all regions. So an entity beside the table's shapes tells the
other regions of it.
"""

import json
from collections import defaultdict
from typing import Final

from schemas.changes import dump_text
from streams import topics
from streams.state.crdt.entity import Entity
from streams.state.tables.rows import Row

LETTERS_MAX: Final = 100_000  # that are counted for one table
NOTICE_TYPE: Final = "dwcp.letters"
NOTICE_MS: Final = 86_400_000  # so that the notice of a removed table or lost region ends
_NOTICE: Final = "/letters"


class OpenLetters:
    """The letters of tables in `dwcp.deadletter`, without their records.

    Attributes:
        next_offset: Of that topic.
    """

    def __init__(self) -> None:
        self.next_offset = 0
        self._offsets: defaultdict[str, dict[str, int]] = defaultdict(dict)  # by table and id
        self._overflowed: set[str] = set()
        self._start_offset = 0

    @property
    def has_lost_count(self) -> bool:
        """Whether a table is left with only those letters that were too many to count."""
        return any(not self._offsets[topic] for topic in self._overflowed)

    def count(self, topic: str) -> int:
        """Return how many a table has, up to `LETTERS_MAX`."""
        return len(self._offsets.get(topic, ())) or int(topic in self._overflowed)

    def names(self, topic: str) -> list[str]:
        """Return the ids of those that are counted."""
        return [*self._offsets.get(topic, ())]

    def add(self, name: str, offset: int) -> None:
        """Take the letter with an id."""
        topic = name.partition("/")[0]
        if topics.is_own(topic):
            return
        offsets = self._offsets[topic]
        if len(offsets) < LETTERS_MAX or name in offsets:
            offsets[name] = offset
        else:
            self._overflowed.add(topic)

    def remove(self, name: str) -> None:
        """Take a letter's tombstone."""
        self._offsets.get(name.partition("/")[0], {}).pop(name, None)

    def expire(self, start_offset: int) -> None:
        """Drop the letters that Kafka has deleted."""
        if start_offset > self._start_offset:
            for topic, offsets in self._offsets.items():
                self._offsets[topic] = {n: at for n, at in offsets.items() if at >= start_offset}
        self._start_offset = start_offset
        self.next_offset = max(self.next_offset, start_offset)


def notice_id(topic: str, region: str) -> str:
    """Return the entity by which a region tells the others of a table's letters."""
    return f"{topics.TABLES}{topic}/{region}{_NOTICE}"


def notice_region(entity_id: str) -> str | None:
    """Return whose notice an entity beside a table's shapes is; None if it is none."""
    name = entity_id.partition("/")[2]
    return name.removesuffix(_NOTICE) if name.endswith(_NOTICE) else None


def notice_until_ms(entity: Entity | None) -> int:
    """Return until when a notice holds; 0 if there is none."""
    document = None if entity is None else entity.unpacked().document
    until_ms = json.loads(document or "{}").get("until_ms")
    return until_ms if type(until_ms) is int else 0


def due_notice(entity_id: str, until_ms: int, now_ms: int, *, has_letters: bool) -> Row | None:
    """Return what brings our notice up to date; None if it is."""
    if not has_letters:
        return Row(entity_id, NOTICE_TYPE, None) if until_ms else None
    if until_ms > now_ms + NOTICE_MS // 2:
        return None
    return Row(entity_id, NOTICE_TYPE, dump_text({"until_ms": now_ms + NOTICE_MS}))


def letters_warning(region: str | None) -> str:
    """Say that rows may be lacking because of another region's letters, or of ours."""
    cause = "it has dead letters" if region is None else f"{region} has dead letters for it"
    where = "" if region is None else f" --region {region}"
    return (
        f"rows may be missing or outdated, because {cause}: see `dwcp deadletter list{where}`, "
        "mend the cause, and replay them"
    )
