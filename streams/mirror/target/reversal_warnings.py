"""Warns of how a reversed partition differs from its source, until a failback has ended that."""

from collections.abc import Iterable, Mapping

from streams.mirror.model.problems import Cause, Problem
from streams.mirror.model.seams import TABLES_IN_DOUBT, Reversal, ReversedPartition
from streams.mirror.positions.records import begun_reversal
from streams.mirror.target.evidence import foreign_records
from streams.mirror.target.partition import Partition


def warn_of_reversal(partition: Partition, planned: ReversedPartition) -> None:
    """Add the warnings with which a reversed partition begins."""
    name, source = "{}/{}".format(*partition.target), partition.topic.rule.source
    # The reversal has accounted for all that the partition holds.
    partition.clear_warnings(lambda warning: warning.cause == Cause.FOREIGN_RECORDS)
    if planned.unreplicated:
        tables = "" if partition.topic.tombstone_ms is None else ", so the two tables differ"
        text = (
            f"{name} holds {planned.unreplicated:,} records that never reached {source}, at "
            f"offsets {planned.target} to {planned.target_end - 1}{tables}; "
            "`dwcp mirror cutover --stranded` replays or skips them; to leave them there instead, "
            "`dwcp mirror resume` clears this warning"
        )
        partition.clear_warnings(_is_unreplicated)
        partition.warn(Problem(Cause.UNREPLICATED_RECORDS, text))
    if planned.tables_in_doubt:
        text = (
            f"{TABLES_IN_DOUBT}, between {name} here and in {source}; "
            "`dwcp mirror cutover --dry-run` lists any that do, `dwcp mirror verify` compares the "
            "tables after a failback, and `dwcp mirror resume` clears this warning"
        )
        partition.warn(Problem(Cause.DELETES_MAY_BE_MISSING, text))
    if planned.first_skipped is not None:
        text = (
            f"{name} lacks what producers wrote in {source} before its promotion, between "
            f"offsets {planned.first_skipped} and {planned.source} there"
        )
        partition.warn(Problem(Cause.RECORDS_SKIPPED, text))


def follow_reversals(partitions: Iterable[Partition], reversals: Mapping[str, Reversal]) -> None:
    """Keep the warnings in step with what a failback has found, and has reconciled."""
    for partition in partitions if reversals else ():
        reversal = reversals.get(f"{partition.topic.rule.source}/{partition.topic.name}")
        position = partition.valid_position
        begun = begun_reversal(reversal, partition.number, position)
        if begun is None or position is None:
            continue
        # After an idle round trip the position is at the new seam already, so no search warns.
        if begun.may_differ and begun.tables_in_doubt and position.standing == begun.superseded:
            warn_of_reversal(partition, begun)
        _clear_strays(partition, begun)
        if begun.is_reconciled and not begun.tables_in_doubt:
            partition.clear_warnings(_is_unreplicated)
            partition.clear_warnings(lambda warning: warning.is_table_doubt)


def _clear_strays(partition: Partition, begun: ReversedPartition) -> None:
    """A warning about any later write stays."""
    resolved = {
        foreign_records(partition.target, stray.target, may_be_repeats=partition.is_at_least_once)
        for stray in begun.reconciled_strays
    }
    partition.clear_warnings(resolved.__contains__)


def _is_unreplicated(warning: Problem) -> bool:
    return warning.cause == Cause.UNREPLICATED_RECORDS
