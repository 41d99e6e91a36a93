"""Questions to partition leaders: one request for each broker, one result for each partition."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any, Final, TypeVar

from aiokafka import errors

from connectors.batches.record_batch import split_batches
from connectors.errors import LogDivergedError, OpenTransactionError, for_partition
from connectors.kafka.cluster import RETRY_S, Cluster, Leader
from connectors.kafka.connections import FAILURES, Address, gather_or_cancel
from connectors.kafka.errors import leader_error, log_error
from connectors.kafka.protocol.error_codes import broker_error, raise_for
from connectors.kafka.protocol.fetch import Fetch, PartitionData, PartitionFetch
from connectors.kafka.protocol.requests import (
    CONSUMER,
    READ_COMMITTED,
    READ_UNCOMMITTED,
    ListOffsets,
    OffsetForLeaderEpoch,
    by_topic,
)
from connectors.log import EpochOffset, PartitionOffsets, TopicPartition
from connectors.stalls import stall_timeout
from schemas.errors import LogError, LogUnavailableError, NoLeaderError

LATEST: Final = -1
EARLIEST: Final = -2
ANSWER_S: Final = 4.0  # of a periodic check: a silent broker must not hold up the other results
PATIENCE_S: Final = 0.3  # of such a check with a partition whose leader is changing
COMMIT_CHECKS_MAX: Final = 16  # in flight; each brings one batch

_T = TypeVar("_T")
Leaders = Mapping[TopicPartition, Leader]


async def ask_leaders(
    cluster: Cluster,
    partitions: Collection[TopicPartition],
    ask: Callable[[Address, Leaders], Awaitable[Mapping[TopicPartition, _T | LogError]]],
    *,
    is_patient: bool = False,
    before_retry: Callable[[], None] = lambda: None,
) -> dict[TopicPartition, _T | LogError]:
    """Ask each leader about its partitions, and again where the leader has changed.

    Args:
        cluster: Finds the leaders.
        partitions: Each gets a result or an error.
        ask: Sends the request to one broker.
        is_patient: Whether to wait for the request timeout, or give up early.
        before_retry: May end the wait by raising.
    """
    results: dict[TopicPartition, _T | LogError] = {}
    answer_s = None if is_patient else ANSWER_S

    async def ask_broker(address: Address, leaders: Leaders) -> None:
        try:
            async with stall_timeout(answer_s):
                results.update(await ask(address, leaders))
        except FAILURES as error:
            cluster.doubt(topic for topic, _ in leaders)
            results.update({tp: leader_error(tp, error) for tp in leaders})

    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + (cluster.timeout_s if is_patient else PATIENCE_S)
    while partitions:
        topics = {topic for topic, _ in partitions}
        try:
            if not all(map(cluster.is_fresh, topics)):
                async with stall_timeout(answer_s):
                    await cluster.ensure(topics)
        except FAILURES as error:
            return results | dict.fromkeys(partitions, log_error("find partition leaders", error))
        by_broker, leaderless = cluster.by_leader(partitions)
        results.update(leaderless)
        await gather_or_cancel(ask_broker(*item) for item in by_broker.items())
        partitions = [tp for tp in partitions if isinstance(results[tp], LogUnavailableError)]
        cluster.doubt(tp[0] for tp in (*partitions, *leaderless))
        if not partitions or loop.time() > deadline_s:
            break
        before_retry()
        await asyncio.sleep(RETRY_S)
    return results


def all_or_raise(results: Mapping[TopicPartition, _T | LogError]) -> dict[TopicPartition, _T]:
    """Return the results, or raise the first error among them."""
    values = {}
    for tp, result in results.items():
        if isinstance(result, LogError):
            raise result
        values[tp] = result
    return values


async def list_offsets(
    cluster: Cluster, topic: str, times_ms: Mapping[int, int], *, is_committed: bool = True
) -> dict[int, int]:
    """Return offsets for times, `EARLIEST` or `LATEST`; -1 if no record is that late."""
    times = {(topic, partition): time_ms for partition, time_ms in times_ms.items()}
    isolation = READ_COMMITTED if is_committed else READ_UNCOMMITTED

    async def ask(address: Address, leaders: Leaders) -> dict[TopicPartition, int | LogError]:
        return await _list(cluster, address, leaders, times, isolation)

    offsets: dict[TopicPartition, int] = all_or_raise(
        await ask_leaders(cluster, times, ask, is_patient=True)
    )
    return {partition: offset for (_, partition), offset in sorted(offsets.items())}


async def partition_offsets(
    cluster: Cluster, partitions: Collection[TopicPartition]
) -> dict[TopicPartition, PartitionOffsets | LogError]:
    """See `Log`."""
    # In this order, so that the three offsets ascend although the log moves on.
    bounds = ((EARLIEST, READ_UNCOMMITTED), (LATEST, READ_COMMITTED), (LATEST, READ_UNCOMMITTED))

    async def ask(
        address: Address, leaders: Leaders
    ) -> dict[TopicPartition, PartitionOffsets | LogError]:
        starts, stables, ends = [
            await _list(cluster, address, leaders, dict.fromkeys(leaders, time_ms), isolation)
            for time_ms, isolation in bounds
        ]
        results: dict[TopicPartition, PartitionOffsets | LogError] = {}
        for tp, leader in leaders.items():
            start, stable, end = values = starts[tp], stables[tp], ends[tp]
            if isinstance(start, int) and isinstance(stable, int) and isinstance(end, int):
                results[tp] = PartitionOffsets(start, stable, end, leader.epoch)
            else:
                results[tp] = next(value for value in values if isinstance(value, LogError))
        return results

    return await ask_leaders(cluster, partitions, ask)


async def last_stable_offsets(
    cluster: Cluster, partitions: Collection[TopicPartition]
) -> dict[TopicPartition, int | LogError]:
    """Return where `read_committed` consumers stop, with one request to each broker."""

    async def ask(address: Address, leaders: Leaders) -> dict[TopicPartition, int | LogError]:
        latest = dict.fromkeys(leaders, LATEST)
        return await _list(cluster, address, leaders, latest, READ_COMMITTED)

    return await ask_leaders(cluster, partitions, ask)


async def held_back(
    cluster: Cluster, partitions: Collection[TopicPartition]
) -> dict[TopicPartition, range]:
    """Return the offsets that open transactions hide, in one round trip; raises `LogError`."""

    async def ask(address: Address, leaders: Leaders) -> dict[TopicPartition, range | LogError]:
        latest = dict.fromkeys(leaders, LATEST)
        ends, stables = await gather_or_cancel(
            _list(cluster, address, leaders, latest, isolation)
            for isolation in (READ_UNCOMMITTED, READ_COMMITTED)
        )
        results: dict[TopicPartition, range | LogError] = {}
        for tp in leaders:
            match stables[tp], ends[tp]:
                case int(stable), int(end):
                    results[tp] = range(stable, end)
                case (LogError() as error, _) | (_, LogError() as error):
                    results[tp] = error
        return results

    hidden: dict[TopicPartition, range] = all_or_raise(await ask_leaders(cluster, partitions, ask))
    return {tp: offsets for tp, offsets in hidden.items() if offsets}


async def check_positions(
    cluster: Cluster,
    positions: Mapping[TopicPartition, EpochOffset],
    *,
    needs_commit: bool = True,
    is_patient: bool = False,
    before_retry: Callable[[], None] = lambda: None,
) -> dict[TopicPartition, LogError]:
    """See `Log`, and `ask_leaders` for the options."""
    options: dict[str, Any] = {"is_patient": is_patient, "before_retry": before_retry}
    elected: set[TopicPartition] = set()
    in_flight = asyncio.Semaphore(COMMIT_CHECKS_MAX)

    async def ask(address: Address, leaders: Leaders) -> dict[TopicPartition, LogError | None]:
        ends = await epoch_ends(cluster, address, leaders, positions)
        results: dict[TopicPartition, LogError | None] = {}
        for tp, end in ends.items():
            results[tp] = end if isinstance(end, LogError) else compare(tp, positions[tp], end)
            if results[tp] is None and leaders[tp].epoch > positions[tp].leader_epoch:
                elected.add(tp)
        return results

    async def fetch_last(
        address: Address, leaders: Leaders
    ) -> dict[TopicPartition, LogError | None]:
        ((tp, leader),) = leaders.items()  # only a fetch's first partition gets a batch of any size
        end = positions[tp].offset
        fetch = PartitionFetch(*tp, leader.topic_id, leader.epoch, end - 1, None, 1)
        response = await cluster.ask(address, Fetch([fetch], 0, 1))
        raise_for(response.error_code)
        return {tp: _commit_error(tp, end, response.partitions.get(tp))}

    async def check_commit(tp: TopicPartition) -> None:
        async with in_flight:
            results.update(await ask_leaders(cluster, [tp], fetch_last, **options))

    results: dict[TopicPartition, LogError | None] = await ask_leaders(
        cluster, positions, ask, **options
    )
    if needs_commit:
        await gather_or_cancel(map(check_commit, elected))
    return {tp: error for tp, error in results.items() if error is not None}


async def epoch_ends(
    cluster: Cluster,
    address: Address,
    leaders: Leaders,
    positions: Mapping[TopicPartition, EpochOffset],
) -> dict[TopicPartition, EpochOffset | LogError]:
    """Ask a leader where the epoch of each position ends, or its last one before that.

    Old brokers know no epochs, and a log in an old message format holds none. Then the end of the
    log counts, which reveals truncation only until the log has grown again.
    """
    ends: dict[TopicPartition, EpochOffset | LogError] = {}
    with_epochs = {
        tp: (tp[1], leader.epoch, positions[tp].leader_epoch)
        for tp, leader in leaders.items()
        if min(leader.epoch, positions[tp].leader_epoch) >= 0
    }
    if with_epochs and (await cluster.capabilities()).has_leader_epochs:
        response = await cluster.ask(address, OffsetForLeaderEpoch(CONSUMER, by_topic(with_epochs)))
        for topic, rows in response.topics:
            for code, partition, epoch, end_offset in rows:
                tp = (topic, partition)
                if code:
                    ends[tp] = leader_error(tp, broker_error(code))
                elif end_offset >= 0 or leaders[tp].epoch < positions[tp].leader_epoch:
                    ends[tp] = EpochOffset(end_offset, epoch)
    if others := {tp: leader for tp, leader in leaders.items() if tp not in ends}:
        latest = dict.fromkeys(others, LATEST)
        for tp, end in (await _list(cluster, address, others, latest, READ_UNCOMMITTED)).items():
            epoch = positions[tp].leader_epoch
            ends[tp] = end if isinstance(end, LogError) else EpochOffset(end, epoch)
    return ends


def outdated_leader(tp: TopicPartition, seen_epoch: int) -> LogError:
    """Return the error for a leader that is older than one that was seen before."""
    text = (
        f"the leader of {tp[0]}/{tp[1]} does not know leader epoch {seen_epoch}: it has been "
        "replaced, the cluster was restored from a backup, or a topic without an id was recreated"
    )
    return for_partition(NoLeaderError(text), tp)


def compare(tp: TopicPartition, position: EpochOffset, epoch_end: EpochOffset) -> LogError | None:
    """Compare a position with the end of its epoch, or of the leader's last one before it."""
    if epoch_end.offset < 0:
        return outdated_leader(tp, position.leader_epoch)
    if epoch_end.offset == position.offset:  # brokers forget an epoch in which nothing was written
        return None
    if epoch_end.offset < position.offset or epoch_end.leader_epoch < position.leader_epoch:
        return LogDivergedError(*tp, position.offset, min(epoch_end.offset, position.offset))
    return None


def _commit_error(tp: TopicPartition, end: int, data: PartitionData | None) -> LogError | None:
    """Judge a committed read of the batch before `end`: an election may lose just its marker."""
    if data is not None and data.error_code:
        is_expired = data.error_code == errors.OffsetOutOfRangeError.errno
        return None if is_expired else leader_error(tp, broker_error(data.error_code))
    if data is None or data.high_watermark < end:  # throttled, or the leader is catching up
        text = f"the leader of {tp[0]}/{tp[1]} does not return offset {end - 1}"
        return for_partition(LogUnavailableError(text), tp)
    if data.last_stable_offset < end:
        return OpenTransactionError(*tp, data.last_stable_offset)
    for producer_id, first_offset in data.aborted:
        for header, _ in split_batches(data.records):
            if header.producer_id == producer_id and first_offset <= header.base_offset < end:
                return LogDivergedError(*tp, end, first_offset)
    return None


async def _list(
    cluster: Cluster,
    address: Address,
    leaders: Leaders,
    times_ms: Mapping[TopicPartition, int],
    isolation_level: int,
) -> dict[TopicPartition, int | LogError]:
    rows = {tp: (tp[1], leader.epoch, times_ms[tp]) for tp, leader in leaders.items()}
    response = await cluster.ask(address, ListOffsets(CONSUMER, isolation_level, by_topic(rows)))
    results: dict[TopicPartition, int | LogError] = {}
    for topic, partitions in response.topics:
        for partition, code, _, offset in partitions:
            tp = (topic, partition)
            if code == errors.UnsupportedForMessageFormatError.errno:
                results[tp] = -1  # format v0 has no timestamps, so no record is that late
            else:
                results[tp] = leader_error(tp, broker_error(code)) if code else offset
    return results
