"""What one node contributes to `dwcp mirror verify`."""

from collections.abc import Mapping, Sequence
from typing import Final

from connectors.log import Log, TopicDescription, TopicPartition
from streams.mirror.model.copy_status import CopyStatus
from streams.mirror.model.problems import Cause
from streams.mirror.positions.overruns import read_loss
from streams.mirror.positions.records import Position
from streams.mirror.positions.slots import Slots
from streams.mirror.protocol.queries import Json
from streams.mirror.rules.rules import Rules, rule_for, selection

RANGES: Final = 16  # per partition
_DIFFERENCES: Final = (Cause.UNREPLICATED_RECORDS, Cause.RECORDS_SKIPPED)  # may precede all ranges
_NO_MAP: Final = "no-offset-map"  # beside the values of `Before`
_BOUNDS: Final = ("from_offset", "to_offset", "target_from", "target_to")


async def verification_plan(
    log_: Log,
    slots: Slots,
    rules: Rules,
    statuses: Mapping[tuple[str, TopicPartition], CopyStatus],
    source: str,
    pattern: str,
) -> dict[str, list[Json]]:
    """Return the `ranges` that must be equal, and how far each of our `partitions` has come.

    Raises:
        InvalidChangeError: No such topic is mirrored.
        LogError: Kafka is away.
    """
    source_rules = rules.of(source)
    if rule_for(source_rules, pattern) is None:
        rules.get(source, pattern)  # refuses, and names what is mirrored
    selected = selection(source_rules, pattern)
    ours = [
        (tp, status, rule)
        for (region, tp), status in statuses.items()
        if region == source and selected.matches(tp[0]) and (rule := rule_for(source_rules, tp[0]))
    ]
    targets = sorted({status.target for _, status, _ in ours})
    described = await log_.inspect_topics(targets) if targets else {}
    target_ids = {t.info.topic_id for t in described.values() if isinstance(t, TopicDescription)}
    plan: dict[str, list[Json]] = {"ranges": [], "partitions": []}
    # Once for each slot: it waits for the transaction in flight, and a backlog always has one.
    for slot in dict.fromkeys(slots.of(source, tp[1]) for tp, _, _ in ours):
        await slot.open()
    for tp, status, rule in ours:
        names = {"topic": tp[0], "partition": tp[1], "target": status.target}
        progress = {
            "state": status.state,
            "reason": status.reason,
            "lag_records": status.lag_records,
        }
        slot = slots.of(source, tp[1])
        if not slot.is_open:
            await slot.open()
        position = slot.positions.get(tp)
        if position is None or position.target_id not in target_ids:
            plan["partitions"].append(names | progress | {"copied_to": None, "topic_id": None})
            continue
        ranges = await slot.ranges(tp, status.target, RANGES)
        plan["partitions"].append(names | progress | _coverage(position, status, ranges))
        plan["ranges"] += [
            names | {"schema_ids": rule.schema_ids, **dict(zip(_BOUNDS, bounds, strict=True))}
            for bounds in ranges
        ]
    return plan


def _coverage(position: Position, status: CopyStatus, ranges: Sequence[Sequence[int]]) -> Json:
    """Return how far a partition is copied, and why its ranges begin late if they do."""
    seam = position.seam
    before, begins_at = (seam.before, seam.source) if seam else (None, None)
    source_from = ranges[0][0] if ranges else position.offset
    is_target_covered = bool(ranges) and ranges[0][2] <= (seam.target if seam else 0)
    if source_from > (begins_at or 0) and not is_target_covered:
        before, begins_at = _NO_MAP, source_from
    differences = [text for text in status.warnings if text.startswith(_DIFFERENCES)]
    return {
        "copied_to": position.offset,
        "topic_id": position.topic_id,
        "before": before,
        "begins_at": begins_at,
        "known_differences": differences if seam else [*filter(read_loss, differences)],
    }
