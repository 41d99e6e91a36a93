"""What one node contributes to `dwcp mirror verify`.

It covers one hop, and what was copied since the last takeover, reversal, recreation or truncation.
Other producers' records, skipped records and unequal compaction count as differences. The outage of
an uncompacted topic that was mirrored back without transactions is not compared.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from connectors.log import Log, TopicDescription, TopicPartition
from connectors.topic_ids import may_be_same
from streams.links.io.queries import Json
from streams.mirror.model.copy_status import CopyStatus
from streams.mirror.model.problems import Cause
from streams.mirror.positions.overruns import is_service_log, read_loss
from streams.mirror.positions.records import Position
from streams.mirror.positions.store import PositionStore, PositionStores
from streams.mirror.rules.rules import Rules, rule_for, selection

RANGES: Final = 16  # per partition
_DIFFERENCES: Final = (Cause.UNREPLICATED_RECORDS, Cause.RECORDS_SKIPPED)  # may precede all ranges
_NO_MAP: Final = "no-offset-map"  # beside the values of `Before`
_BOUNDS: Final = ("from_offset", "to_offset", "target_from", "target_to")


async def verification_plan(
    log_: Log,
    stores: PositionStores,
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
    selected = selection(source_rules, pattern)
    is_wider = any(selected.matches(rule.topic) for rule in source_rules)
    if rule_for(source_rules, pattern) is None and not is_wider:
        rules.get(source, pattern)  # refuses, and names what is mirrored
    ours = [
        (tp, status, rule)
        for (region, tp), status in statuses.items()
        if region == source and selected.matches(tp[0]) and (rule := rule_for(source_rules, tp[0]))
    ]
    targets = sorted({status.target for _, status, _ in ours})
    described = await log_.inspect_topics(targets) if targets else {}
    target_ids = {
        n: t.info.topic_id for n, t in described.items() if isinstance(t, TopicDescription)
    }
    plan: dict[str, list[Json]] = {"ranges": [], "partitions": []}
    # Once for each slot: it waits for the transaction in flight, and a backlog always has one.
    store = stores.of(source)
    for slot in dict.fromkeys(store.duty.slot_of(tp[1]) for tp, _, _ in ours):
        await store.claim(slot)
    for tp, status, rule in ours:
        names = {"topic": tp[0], "partition": tp[1], "target": status.target}
        progress = {
            "state": status.state,
            "reason": status.reason,
            "lag_records": status.lag_records,
        }
        store, slot = stores.of(source), store.duty.slot_of(tp[1])
        position = (store.claimed(slot) or await store.claim(slot)).positions.get(tp)
        if position is None or not may_be_same(
            position.target_id, target_ids.get(status.target, "")
        ):
            plan["partitions"].append(names | progress | {"copied_to": None, "topic_id": None})
            continue
        ranges = await equal_ranges(log_, store, tp, status.target)
        plan["partitions"].append(names | progress | _coverage(position, status, ranges))
        options = {"schema_ids": rule.schema_ids}
        if position.is_at_least_once:
            options["may_repeat"] = True
        plan["ranges"] += [
            names | options | dict(zip(_BOUNDS, bounds, strict=True)) for bounds in ranges
        ]
    return plan


async def equal_ranges(
    log_: Log, store: PositionStore, tp: TopicPartition, target: str
) -> list[tuple[int, int, int, int]]:
    """Return about `RANGES` ranges that hold the same records, as the fields of a `Hole`.

    The last range extends to the committed position, because a kill or a failed transaction loses
    the end of the offset map. If no transaction is in flight, it extends to the end of the mirror
    partition, so that other producers' records are compared too.

    Raises:
        LogError: Kafka is away, or the mirror topic is gone.
    """
    if is_service_log(tp[0]):
        # A range is skipped if its start is gone, and a trim may leave only the last few records.
        start = (await log_.start_offsets(target, [tp[1]]))[tp[1]]
        offset_map = store.offset_map(tp).split_at(start)
        ranges = offset_map.ranges(len(offset_map.spans) + 1)
    else:
        ranges = store.offset_map(tp).ranges(RANGES)
    if not ranges:
        return ranges
    slot = store.duty.slot_of(tp[1])
    position, transaction = store.contents[slot].positions[tp], store.transactions[slot]
    from_offset, to_offset, target_from, target_to = ranges[-1]
    if position.target_end is not None and position.target_end.offset >= target_to:
        ranges[-1] = (from_offset, position.offset, target_from, position.target_end.offset)
    lacks_end = position.target_end is None and to_offset < position.offset  # 0.1.0 stored none
    if not (transaction.done() or lacks_end):
        return ranges
    end = (await log_.end_offsets(target, [tp[1]]))[tp[1]]
    if lacks_end:  # a transaction that wrote to this partition would store its end
        await store.await_transaction(slot)
        if store.contents[slot].positions[tp].target_end is not None:
            return await equal_ranges(log_, store, tp, target)
    if store.claimed(slot) and (lacks_end or store.transactions[slot] is transaction):
        # The last stable offset lags behind a commit until its marker is written.
        ranges[-1] = (from_offset, position.offset, target_from, max(end, ranges[-1][3]))
    return ranges


def _coverage(position: Position, status: CopyStatus, ranges: Sequence[Sequence[int]]) -> Json:
    """Return how far a partition is copied, and why its ranges begin late if they do."""
    seam = position.seam
    before, begins_at = (seam.before, seam.source) if seam else (None, None)
    source_from = ranges[0][0] if ranges else position.offset
    is_target_covered = bool(ranges) and ranges[0][2] <= (seam.target if seam else 0)
    if source_from > (begins_at or 0) and not is_target_covered:
        before, begins_at = _NO_MAP, source_from
    differences = [
        warning
        for warning in status.warnings
        if warning.cause in _DIFFERENCES or warning.is_table_doubt
    ]
    return {
        "copied_to": position.offset,
        "topic_id": position.topic_id,
        "before": before,
        "begins_at": begins_at,
        "known_differences": [str(one) for one in differences if seam or read_loss(one)],
    }
