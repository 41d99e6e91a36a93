"""Reads the committed offsets of all consumer groups of a cluster, synced or not."""

from connectors.log import GroupCommits, GroupOffsets, Log
from schemas.access_errors import KafkaAccessError


async def committed_offsets(log_: Log) -> dict[str, GroupOffsets]:
    """Return those of each group that we may describe; raises LogError."""
    async with log_.consumer_groups() as kafka:
        listed = await kafka.listed()
        results = await kafka.commits_of([n for n in listed if not listed[n].is_share_group])
    offsets: dict[str, GroupOffsets] = {}
    for group, result in results.items():
        if isinstance(result, GroupCommits):
            offsets[group] = {tp: commit.offset for tp, commit in result.commits.items()}
        elif not isinstance(result, KafkaAccessError):
            raise result
    return offsets
