"""Tells a purge by Kafka Streams from a loss, by what the application's group has committed."""

import asyncio
from collections.abc import Mapping
from typing import Final

from connectors.log import GroupCommits, Log, TopicPartition
from schemas.access_errors import KafkaAccessError
from schemas.errors import LogError, LogUnavailableError
from streams.mirror.positions.overruns import application_ids

TIMEOUT_S: Final = 10.0


async def confirm_purges(
    log_: Log, starts: Mapping[TopicPartition, int]
) -> dict[TopicPartition, bool | LogError]:
    """Tell for each partition whether its application has processed all before its start offset.

    An error stands for "not known yet": ask again.
    """
    names = {name for topic, _ in starts for name in application_ids(topic)}
    groups: Mapping[str, GroupCommits | LogError] = {}
    try:
        if names:
            async with asyncio.timeout(TIMEOUT_S), log_.consumer_groups() as kafka:
                groups = await kafka.commits_of(names)
    except TimeoutError:
        groups = dict.fromkeys(names, LogUnavailableError("its coordinator does not answer"))
    except LogError as error:
        groups = dict.fromkeys(names, error)
    return {tp: _verdict(tp, start, groups) for tp, start in starts.items()}


def _verdict(
    tp: TopicPartition, start: int, groups: Mapping[str, GroupCommits | LogError]
) -> bool | LogError:
    """The name does not say which group is the application's, so all that read it must agree."""
    readers, pending = {}, []
    for name in application_ids(tp[0]):
        group = groups[name]
        if isinstance(group, KafkaAccessError):
            continue  # most of these names are no groups, so nobody has granted a right on them
        if isinstance(group, LogError):
            is_transient = isinstance(group, LogUnavailableError)
            return _undecided(tp, name, str(group)) if is_transient else False
        if tp in group.commits:
            readers[name] = group.commits[tp].offset
        if group.is_pending:
            pending.append(name)
    behind = [name for name, offset in readers.items() if offset < start]
    # Streams purges once its commit has returned, which may be before the marker is written.
    if committing := [name for name in pending if name in behind or not readers]:
        return _undecided(tp, committing[0], "a transaction is committing its offsets")
    return bool(readers) and not behind


def _undecided(tp: TopicPartition, group: str, cause: str) -> LogError:
    return LogUnavailableError(
        f"{tp[0]}/{tp[1]} was purged, and how far group {group} had read is not known: {cause}"
    )
