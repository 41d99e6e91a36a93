"""Compares a failback's compacted topics as they were at the end of the mirror back.

It begins just before the promotion, with the partitions that have diverged. The applications wait
meanwhile, so what takes longer than one request is left for further requests after the promotion.
A table is stored as in doubt until it is found equal.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from connectors.log import TopicPartition
from connectors.timing import now_s
from schemas.errors import LogError
from streams.mirror.cutover.answers import TableProof
from streams.mirror.groups.rounds import for_each
from streams.mirror.inspection.tables import COMPARE_S, PARTITIONS_AT_ONCE, TablePair
from streams.mirror.mirror import Mirror
from streams.mirror.model.seams import Reversal, ReversedPartition
from streams.mirror.positions.records import Position
from streams.mirror.translation.translator import described, is_compacted

_UNFINISHED: Final = "the comparison has not finished"


async def prove_tables(
    node: Mirror, source: str, topics: Sequence[str], only: Sequence[str] = ()
) -> TableProof:
    """Store the result with each reversal, where the new standby finds it; raises LogError.

    `only` names the partitions to go on with, in order.
    """
    tables = await _tables(node, source, topics)
    partitions = _partitions(tables)
    order = sorted(partitions, key=lambda tp: not _has_diverged(partitions[tp]))
    if only:
        by_name = {_name(tp): tp for tp in partitions}
        order = [by_name[name] for name in dict.fromkeys(only) if name in by_name]
    positions = await node.reverser.positions(source) if order else {}
    pairs = [_pair(source, tp, partitions[tp], positions.get(tp)) for tp in order]
    proof = await _compare(node, pairs)
    equal = {*proof.equal}
    for tp in order:
        partitions[tp] = partitions[tp]._replace(tables_in_doubt=_name(tp) not in equal)
    changed = {}
    for topic, reversal in tables.items():
        judged = [partitions[topic, number] for number in range(len(reversal.partitions))]
        if judged != reversal.partitions:
            changed[f"{source}/{topic}"] = reversal._replace(partitions=judged)
    await node.rule_store.save_reversals(changed)
    return proof


async def tables_in_doubt(node: Mirror, source: str, topics: Sequence[str]) -> list[str]:
    """Name the partitions that are not known to be equal; raises LogError."""
    partitions = _partitions(await _tables(node, source, topics))
    return [_name(tp) for tp in partitions if partitions[tp].tables_in_doubt]


async def _tables(node: Mirror, source: str, names: Sequence[str]) -> dict[str, Reversal]:
    reversals = await node.failback.all_reversals(source, names)
    topics = await node.log.inspect_topics(sorted(reversals)) if reversals else {}
    return {
        name: reversals[name].covering(described(topics, name).info.partition_count)
        for name in reversals
        if is_compacted(described(topics, name))
    }


def _partitions(tables: Mapping[str, Reversal]) -> dict[TopicPartition, ReversedPartition]:
    return {
        (topic, number): partition
        for topic, reversal in tables.items()
        for number, partition in enumerate(reversal.partitions)
    }


def _pair(
    source: str, tp: TopicPartition, partition: ReversedPartition, position: Position | None
) -> TablePair:
    """Take the ends from what is stored, which the promotion and later writes do not change."""
    our_ends = [partition.target_end, *(stray.target_end for stray in partition.strays)]
    if position is not None and position.target_end is not None:
        our_ends.append(position.target_end.offset)
    their_end = partition.source if position is None else position.offset
    return TablePair(source, tp, their_end, max(our_ends))


async def _compare(node: Mirror, pairs: Sequence[TablePair]) -> TableProof:
    proof = TableProof()
    unfinished = {_name(pair.tp): _UNFINISHED for pair in pairs}
    deadline_s = now_s() + COMPARE_S

    async def compare(pair: TablePair) -> None:
        name = _name(pair.tp)
        if now_s() > deadline_s:
            return
        try:
            sums = await node.tables.compare(pair, deadline_s)
        except LogError as error:
            proof.unknown[name] = str(error)
        else:
            if sums is None:
                return
            (proof.equal if sums.are_equal else proof.different).append(name)
        del unfinished[name]

    await for_each(pairs, compare, PARTITIONS_AT_ONCE)
    proof.equal.sort()
    proof.different.sort()
    proof.unknown |= unfinished
    proof.unfinished = [*unfinished]
    return proof


def _has_diverged(partition: ReversedPartition) -> bool:
    has_own_records = partition.unreplicated > 0 or bool(partition.strays)
    lacks_records = partition.first_skipped is not None
    return has_own_records or lacks_records or partition.tables_in_doubt


def _name(tp: TopicPartition) -> str:
    return "{}/{}".format(*tp)
