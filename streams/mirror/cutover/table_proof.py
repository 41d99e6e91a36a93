"""Compares a failback's compacted topics just before the promotion, while nobody writes.

The applications wait meanwhile, so the time is bounded, and partitions that have diverged go first.
"""

import asyncio
import contextlib
from collections.abc import Mapping, Sequence

from connectors.log import Log, TopicPartition
from schemas.errors import LogError
from streams.mirror.cutover.answers import TableProof
from streams.mirror.groups.rounds import for_each
from streams.mirror.inspection.inspector import Inspector
from streams.mirror.inspection.tables import (
    COMPARE_S,
    PARTITIONS_AT_ONCE,
    equal_keys,
    retained_since_ms,
)
from streams.mirror.model.seams import Reversal, ReversedPartition
from streams.mirror.rules.store import RuleStore
from streams.mirror.translation.translator import described, is_compacted


async def prove_tables(
    log_: Log,
    inspector: Inspector,
    store: RuleStore,
    source: str,
    reversals: Mapping[str, Reversal],
) -> TableProof:
    """Store the result with each reversal, where the new standby finds it; raises LogError."""
    topics = await log_.inspect_topics(sorted(reversals)) if reversals else {}
    tables = {
        name: reversals[name].covering(described(topics, name).info.partition_count)
        for name in reversals
        if is_compacted(described(topics, name))
    }
    diverged: list[TopicPartition] = []
    undiverged: list[TopicPartition] = []
    for topic, reversal in tables.items():
        for number, partition in enumerate(reversal.partitions):
            (diverged if _has_diverged(partition) else undiverged).append((topic, number))
    proof = await _compare(inspector, source, diverged, undiverged)
    in_doubt = {*proof.different, *proof.unknown}
    changed = {}
    for topic, reversal in tables.items():
        partitions = [
            partition._replace(tables_in_doubt=_name((topic, number)) in in_doubt)
            for number, partition in enumerate(reversal.partitions)
        ]
        if partitions != reversal.partitions:
            changed[f"{source}/{topic}"] = reversal._replace(partitions=partitions)
    await store.save_reversals(changed)
    return proof


async def _compare(
    inspector: Inspector,
    source: str,
    first: Sequence[TopicPartition],
    rest: Sequence[TopicPartition],
) -> TableProof:
    too_slow = f"the tables take longer than {COMPARE_S:g} s to read"
    proof = TableProof(unknown={_name(tp): too_slow for tp in (*first, *rest)})
    since_ms: dict[str, float] = {}

    async def compare(tp: TopicPartition) -> None:
        topic = tp[0]
        try:
            if topic not in since_ms:
                since_ms[topic] = await retained_since_ms(inspector, source, topic)
            key_count = await equal_keys(inspector, source, tp, since_ms[topic])
        except LogError as error:
            proof.unknown[_name(tp)] = str(error)
        else:
            del proof.unknown[_name(tp)]
            (proof.different if key_count is None else proof.equal).append(_name(tp))

    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(COMPARE_S):
            await for_each(first, compare, PARTITIONS_AT_ONCE)
            await for_each(rest, compare, PARTITIONS_AT_ONCE)
    proof.equal.sort()
    proof.different.sort()
    return proof


def _has_diverged(partition: ReversedPartition) -> bool:
    has_own_records = partition.unreplicated > 0 or bool(partition.strays)
    lacks_records = partition.first_skipped is not None
    return has_own_records or lacks_records or partition.tables_in_doubt


def _name(tp: TopicPartition) -> str:
    return "{}/{}".format(*tp)
