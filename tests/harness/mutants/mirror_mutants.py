"""Bugs of the mirror that its simulation has to find."""

from typing import Final

from tests.harness.mutants.planting import Mutant
from tests.harness.simulated import mirror_scripts

_STORE: Final = "streams.mirror.positions.store:PositionStore"
_PARTITION: Final = "streams.mirror.target.partition:Partition"

# Random schedules seldom reach these, so each has a script.
SCRIPTED: Final = {
    Mutant(  # found in the real code
        "mirror: an operator's decision is carried out by each node",
        f"{_PARTITION}.load",
        "self.restart(now_s)",
        "self.rewind()",
    ): mirror_scripts.decision_on_two_nodes,
    Mutant(  # found in the real code
        "mirror: a promotion waits two seconds, not for the transactions in flight",
        "streams.mirror.admin.promotion:_store_promotion",
        "await region.settle(order.source)",
        "await asyncio.sleep(2)",
    ): mirror_scripts.promotion_during_a_transaction,
    Mutant(  # found in the real code
        "mirror: only a claim fences, although compaction may remove it",
        "connectors.kafka.producer.claims:Claim.forbids",
        "if self.is_lost or not foreign:",
        "if True:",
    ): mirror_scripts.claim_that_is_compacted_away,
    Mutant(  # found in the real code
        "mirror: positions are read up to the end that a broker tells",
        f"{_STORE}.claim",
        "self.read(slot, offset + 1)",
        "self.read(slot)",
    ): mirror_scripts.old_end_at_a_takeover,
    Mutant(
        "mirror: what another node stored meanwhile is not looked at",
        f"{_PARTITION}.load",
        "position == self.position",
        "position == self.position or self.phase is Phase.COPYING",
    ): mirror_scripts.commit_that_seems_to_fail,
}

MIRRORING: Final = (
    *SCRIPTED,
    Mutant(
        "mirror: positions are stored behind the records, not with them",
        f"{_STORE}._transact",
        "slot_tps, checkpoint)",
        "slot_tps, lambda written: [[] for _ in checkpoint(written)]); "
        "await writer.append_all([Append(*tp, records) for tp, records in "
        "zip(slot_tps, checkpoint([results[p] for p in appends]))])",
    ),
    Mutant(
        "mirror: writers of a slot with different transactional ids do not fence each other",
        f"{_STORE}._claim",
        "claim_key(self.source)",
        "claim_key(writer._name)",
    ),
    Mutant(
        "mirror: writers of different group generations do not fence each other",
        f"{_STORE}._claim",
        "self.duty.generation",
        "self.duty.generation and b'any'",
    ),
    Mutant(
        "mirror: ranges whose schemas are known overtake others",
        "streams.mirror.target.upstream:Upstream._translate",
        "async with self._turns.setdefault(partition, asyncio.Lock()):",
        "async with asyncio.Lock():",
    ),
)
