"""The lag of consumer groups in each region: log end offset minus committed offset. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from streams.mirror.answers.groups import ConsumerLag, PartitionLag
from streams.mirror.model.copy_status import total
from streams.mirror.model.group_rows import GroupRow

Ends = Mapping[tuple[str, str, int], int]
"""High watermarks by region, topic and partition."""


class Commit(NamedTuple):
    """A group's committed offset in one region; `topic` is empty if it is not mirrored there."""

    group: str
    region: str
    topic: str
    partition: int
    committed: int | None


def commits(groups: Iterable[GroupRow], region: str) -> Iterator[Commit]:
    """Yield what a region knows of commits: its own, and those at each group's home."""
    for row in groups:
        for one in row["partitions"]:
            name, number = row["group"], one["partition"]
            yield Commit(name, row["home"], one["home_topic"], number, one["home_committed"])
            if row["home"] != region:
                yield Commit(name, region, one["target"], number, one["committed"])


def lags(known: Iterable[Commit], ends: Ends, *, with_partitions: bool) -> list[ConsumerLag]:
    """Return one entry for each group and region. Its lag is unknown if any partition's is."""
    by_place: dict[tuple[str, str], list[PartitionLag]] = defaultdict(list)
    for group, region, topic, partition, committed in known:
        end = ends.get((region, topic, partition))
        lag = None if end is None or committed is None else max(0, end - committed)
        by_place[group, region].append(
            {"topic": topic, "partition": partition, "committed": committed, "end": end, "lag": lag}
        )
    result = []
    for (group, region), partitions in by_place.items():
        lag = total(partition["lag"] for partition in partitions)
        entry = ConsumerLag(group=group, region=region, lag=lag)
        if with_partitions:
            entry["partitions"] = partitions
        result.append(entry)
    return result


def joined_lags(answers: Iterable[Iterable[ConsumerLag]]) -> list[ConsumerLag]:
    """Join the entries of several regions; the first that knows a lag counts."""
    best: dict[tuple[str, str], ConsumerLag] = {}
    for entry in (entry for answer in answers for entry in answer):
        place = (entry["group"], entry["region"])
        if place not in best or (best[place]["lag"] is None and entry["lag"] is not None):
            best[place] = entry
    return [best[place] for place in sorted(best)]
