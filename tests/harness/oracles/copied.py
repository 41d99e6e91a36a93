"""Judges copies of strangers' topics: each record as often as at the source, in order, unaltered.

Pure. Each partition has one writer, which numbers its records.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from tests.harness.oracles.state_history import Verdict


class Numbered(NamedTuple):
    """A record as a reader gets it.

    Attributes:
        number: What its writer called it.
        digest: Of key, value, headers and timestamp.
    """

    number: int
    key: bytes | None
    digest: bytes


Place = tuple[str, int]
"""Topic at the source, and partition."""
Logs = Mapping[Place, Sequence[Numbered]]


def judge_copies(
    verdict: Verdict, region: str, sources: Logs, copies: Logs, compacted: str
) -> None:
    """Compare copies with their sources; both as a `read_committed` reader gets them.

    Args:
        verdict: Told of what is wrong.
        region: Where the copies are.
        sources: By place.
        copies: By the source's place.
        compacted: Topic that both sides compact when they like: only the last record of each key
            has to be there.
    """
    for place, source in sources.items():
        here, copy = f"{region} {place[0]}/{place[1]}", copies.get(place, ())
        originals = {record.number: record for record in source}
        stored = Counter(record.number for record in source)  # a producer's retry may repeat one
        seen = Counter[int]()
        last = -1
        for record in copy:
            if seen[record.number] >= max(1, stored[record.number]):
                verdict.note("duplicates", f"{here}: {record.number} once more")
            elif record.number < last and not seen[record.number]:
                verdict.note("reordered", f"{here}: {record.number} behind {last}")
            if record.number in originals:
                if originals[record.number] != record:
                    verdict.note("altered", f"{here}: {record.number}")
            elif place[0] != compacted:
                verdict.note("invented", f"{here}: {record.number}")
            seen[record.number] += 1
            last = max(last, record.number)
        newest = {record.key: record.number for record in source}
        wanted = Counter(newest.values()) if place[0] == compacted else stored
        for number in sorted(wanted - seen):
            verdict.note("lost", f"{here}: lacks {number}")


def seen_again(copies: Logs) -> int:
    """Return how many records came more than once."""
    return sum(len(copy) - len({record.number for record in copy}) for copy in copies.values())
