"""Writes scrubs and rescues to a partition's log, as amendments."""

from collections.abc import Sequence

from streams.erasure.scrubbing import Scrub, as_amendments
from streams.state.partitions.owning.partition import OwnedPartition


async def write_scrubs(owned: OwnedPartition, region: str, plans: Sequence[Scrub]) -> bool:
    """Store plans that were made since the last `await`, and tell whether that took a record.

    Raises:
        DwcpError: Kafka has failed, or the partition is lost.
    """
    drafts = [
        (plan.entity.entity_id, draft) for plan in plans for draft in as_amendments(plan, region)
    ]
    if drafts:
        await owned.amender.append_drafts(drafts)
    return bool(drafts)
