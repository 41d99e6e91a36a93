"""Finds where MirrorMaker 2 stopped, from its stored offset and the records it wrote last. Pure.

MirrorMaker stores its offsets once a minute and on a clean stop. After a crash the mirror partition
is ahead of them, and after a restart it holds some records twice. So the stored offset is only a
lower bound, and the records decide.
"""

import json
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from connectors.log import LogRecord, TopicPartition
from streams.mirror.inspection.alignment import Digest

StoredOffsets = dict[TopicPartition, dict[str, int]]
"""The next source offset of each partition, by the alias of the source cluster."""

_CONNECT_ENVELOPE: Final = "payload"  # JsonConverter with schemas.enable


class AmbiguousError(Exception):
    """The records do not tell where to continue; `likely_offset` is the best guess, if any."""

    def __init__(self, text: str, likely_offset: int | None) -> None:
        super().__init__(text)
        self.likely_offset = likely_offset


def is_offsets_topic(name: str) -> bool:
    """Tell whether MirrorMaker or Strimzi keep their offsets under this name by default."""
    is_dedicated = name.startswith("mm2-offsets") and name.endswith("internal")
    return is_dedicated or name == "mirrormaker2-cluster-offsets"


def read_offsets(records: Iterable[LogRecord]) -> StoredOffsets:
    """Read a Kafka Connect offset topic; the records of other connectors are skipped."""
    offsets: StoredOffsets = {}
    for record in records:
        match _decode(record.key):
            case [str(), {"cluster": str(alias), "topic": str(topic), "partition": int(number)}]:
                by_alias = offsets.setdefault((topic, number), {})
                match _decode(record.value):
                    case {"offset": int(last)} if 0 <= last < 1 << 62:
                        by_alias[alias] = last + 1
                    case _:
                        by_alias.pop(alias, None)
    return offsets


def offset_of_source(by_alias: Mapping[str, int], region: str, prefix: str) -> int | None:
    """Pick the alias that a mirror topic's prefix names or, without a prefix, the region's."""

    def letters(name: str) -> str:
        return "".join(filter(str.isalnum, name.lower()))

    aliases = [alias for alias in by_alias if letters(alias) == letters(prefix or region)]
    if not aliases and not prefix:
        aliases = [*by_alias]
    return by_alias[aliases[0]] if len(aliases) == 1 else None


def find_resume_offset(
    source: Sequence[Digest], tail: Sequence[Digest], stored: int | None, *, is_compacted: bool
) -> int:
    """Return the source offset after the last record that was mirrored.

    Args:
        source: Committed records, from before the first one of `tail` to beyond its last.
        tail: The last records of the mirror partition.
        stored: The offset at which MirrorMaker itself would continue.
        is_compacted: Either side may lack records that later ones supersede.

    Raises:
        AmbiguousError: Continuing anywhere could lose or repeat records.
    """
    copied = _copied(source, tail)
    if not copied:
        raise AmbiguousError(
            "none of its last records is in the source with the same content and timestamp", stored
        )
    last = copied[-1]
    end = last.offset + 1
    latest = {record.key: record.offset for record in source} if is_compacted else {}
    counts = Counter(record.content for record in source)
    contents = {record.content for record in tail}
    last_equal = max(record.offset for record in source if record.content in contents)
    is_distinct = counts[last.content] == 1 and last_equal < end
    if not is_distinct and not _is_only_fit(source, tail, last):
        if stored is None or last_equal >= stored:
            raise AmbiguousError(
                "its last records occur several times in the source, timestamps included", stored
            )
        return stored
    present = {record.offset for record in copied}
    # The tail may begin within a run of equal records, or with records that were sent twice.
    first = max(copied[0].offset, min(stored or 0, end))
    for record in source:
        is_due = first <= record.offset < max(end, stored or 0)
        is_superseded = latest.get(record.key, 0) > record.offset
        is_cut = record.content == tail[0].content and record.offset < end
        if is_due and record.offset not in present and not is_superseded and not is_cut:
            raise AmbiguousError(
                f"it lacks the record at source offset {record.offset}, which MirrorMaker passed",
                record.offset,
            )
    # By default MirrorMaker copies aborted records too; its offset may account for them.
    unknown = next(n for n, record in enumerate(reversed(tail)) if record.content in counts)
    if unknown > max(0, (stored or 0) - end) and latest.get(tail[-1].key, 0) < end:
        raise AmbiguousError(
            f"its record at offset {tail[-1].offset} is not committed in the source: another "
            "producer wrote it, or MirrorMaker copied an aborted transaction",
            end,
        )
    return end


def first_gap(source: Sequence[Digest], tail: Sequence[Digest], end: int) -> int | None:
    """Return the first source offset before `end` whose record the tail has certainly left out."""
    counts = Counter(record.content for record in source)
    contents = {record.content for record in tail}
    has_begun = False  # with a record that has no twin, so that its place is certain
    for record in source:
        if has_begun and record.offset < end and record.content not in contents:
            return record.offset
        has_begun |= record.content in contents and counts[record.content] == 1
    return None


def _copied(source: Sequence[Digest], tail: Sequence[Digest]) -> list[Digest]:
    """Return the source's records that the tail holds; of equal ones, the earliest."""
    unpaired = Counter(record.content for record in tail)
    copied = []
    for record in source:
        if unpaired[record.content]:
            unpaired[record.content] -= 1
            copied.append(record)
    return copied


def _is_only_fit(source: Sequence[Digest], tail: Sequence[Digest], last: Digest) -> bool:
    """Tell whether the tail ends as the source does at `last`, and as it does nowhere else."""
    common = []
    for theirs, ours in zip(source[source.index(last) :: -1], reversed(tail), strict=False):
        if theirs.content != ours.content:
            break
        common.append(ours.content)
    whole = " ".join(record.content for record in source)
    ending = " ".join(reversed(common))
    return bool(common) and whole.find(ending, whole.find(ending) + 1) < 0


def _decode(data: bytes | None) -> object:
    try:
        value = json.loads(data or b"null")
    except (ValueError, RecursionError):
        return None
    return value.get(_CONNECT_ENVELOPE, value) if isinstance(value, dict) else value
