"""Compares a failback's compacted topics just before the promotion, while nobody writes."""

import asyncio
from collections.abc import Mapping

from connectors.log import Log
from schemas.errors import LogError
from streams.mirror.cutover.answers import TableProof
from streams.mirror.inspection.inspector import Inspector
from streams.mirror.inspection.tables import COMPARE_S, equal_keys
from streams.mirror.model.seams import Reversal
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
    proof = TableProof()
    deadline_s = asyncio.get_running_loop().time() + COMPARE_S
    topics = await log_.inspect_topics(sorted(reversals)) if reversals else {}
    changed = {}
    for topic, reversal in reversals.items():
        if not is_compacted(described(topics, topic)):
            continue
        partitions = [*reversal.partitions]
        for number, partition in enumerate(partitions):
            name = f"{topic}/{number}"
            try:
                async with asyncio.timeout_at(deadline_s):
                    is_equal = await equal_keys(inspector, source, (topic, number)) is not None
            except TimeoutError:
                proof.unknown[name] = f"the tables take longer than {COMPARE_S:g} s to read"
            except LogError as error:
                proof.unknown[name] = str(error)
            else:
                (proof.equal if is_equal else proof.different).append(name)
                partitions[number] = partition._replace(tables_in_doubt=not is_equal)
        if partitions != reversal.partitions:
            changed[f"{source}/{topic}"] = reversal._replace(partitions=partitions)
    await store.save_reversals(changed)
    return proof
