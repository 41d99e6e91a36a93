"""What `dwcp mirror verify` compares, with what a failback has left before the present ranges."""

import contextlib
from collections import defaultdict
from collections.abc import Sequence
from fnmatch import fnmatchcase
from typing import cast

from connectors.timing import now_s
from schemas.errors import LogError
from streams.links.io.queries import QueryError
from streams.mirror.admin.region import Replies
from streams.mirror.answers.offsets import (
    CopyProgress,
    EqualRange,
    EqualRanges,
    NodeRanges,
    SourcePartition,
)
from streams.mirror.cutover.failback_ranges import ask_failback_ranges
from streams.mirror.groups.rounds import for_each
from streams.mirror.inspection.tables import COMPARE_S, PARTITIONS_AT_ONCE, TablePair
from streams.mirror.mirror import Mirror
from streams.mirror.model.problems import Problem
from streams.mirror.model.seams import Before
from streams.mirror.registry.kept_ids import warned_ids


async def own_ranges(mirror: Mirror, source: str, pattern: str) -> NodeRanges:
    """Return the ranges of this node's partitions."""
    plan = await mirror.verification_plan(source, pattern)
    plan["topics"] = [  # also those without a plan, which the source no longer lists
        {name: row[name] for name in ("topic", "state", "reason")}
        for row in mirror.to_json()
        if row["from"] == source and fnmatchcase(row["topic"], pattern)
    ]
    ranges = cast("NodeRanges", plan)
    await _add_id_faults(mirror, source, ranges["partitions"])
    return ranges


async def _add_id_faults(mirror: Mirror, source: str, partitions: list[CopyProgress]) -> None:
    """Ask anew about the ids in warnings: our registry may have given them out since."""
    rows_by_target = defaultdict[str, list[CopyProgress]](list)
    for row in partitions:
        if "known_differences" in row:
            rows_by_target[row["target"]].append(row)
    for target, rows in rows_by_target.items():
        copies = (mirror.copies.get((source, (row["topic"], row["partition"]))) for row in rows)
        kept_ids = warned_ids(warning for copy in copies if copy for warning in copy.warnings)
        rows[0]["known_differences"] += await mirror.own_ids.faults_of_kept(target, kept_ids)


async def region_ranges(
    mirror: Mirror, source: str, ours: NodeRanges, theirs: Replies, only: Sequence[str]
) -> EqualRanges:
    """Join the `own_ranges` of all nodes, and add a failback's, and the source's ends."""
    answers, silent = theirs
    plan = cast("EqualRanges", {**ours, "silent": silent, "source": None})
    for answer in answers:
        plan["ranges"] += answer["ranges"]
        plan["partitions"] += answer["partitions"]
        plan["topics"] += answer["topics"]
    plan["ranges"] += await _failback_ranges(mirror, source, plan["partitions"], only)
    topics = sorted({partition["topic"] for partition in plan["partitions"]})
    try:
        ends = await mirror.inspector.partitions(source, topics)
        plan["source"] = cast("list[SourcePartition]", ends)
    except QueryError as error:
        plan["source_error"] = str(error)
    return plan


async def _failback_ranges(
    mirror: Mirror, source: str, partitions: list[CopyProgress], only: Sequence[str]
) -> list[EqualRange]:
    """Return more ranges. A partition that fails or comes too late stays listed as not compared.

    `only` names the partitions to go on with, as `topic/number`.
    """
    ranges: list[EqualRange] = []
    deadline_s = now_s() + COMPARE_S

    async def check(row: CopyProgress) -> None:
        if now_s() > deadline_s:
            row["is_unfinished"] = True
            return
        with contextlib.suppress(LogError):
            ranges.extend(await _check(mirror, source, row, deadline_s))

    rows = [row for row in partitions if row.get("before") == Before.REVERSED]
    if only:
        rows = [row for row in rows if "{topic}/{partition}".format(**row) in only]
    rows.sort(key=lambda row: not row.get("known_differences"))  # those in doubt go first
    await for_each(rows, check, PARTITIONS_AT_ONCE)
    return ranges


async def _check(
    mirror: Mirror, source: str, row: CopyProgress, deadline_s: float
) -> list[EqualRange]:
    topic = row["topic"]
    number = row["partition"]
    rule = mirror.rules.rule_of(source, topic)
    reversal = mirror.rules.reversals.get(f"{source}/{topic}")
    planned = reversal and reversal.partition(reversal[:2], number)
    if not (rule and planned):
        return []
    failback = await ask_failback_ranges(mirror.inspector, source, (topic, number), planned)
    if failback is None:
        return []
    if failback.is_compacted:
        try:
            await _compare_tables(mirror, source, row, deadline_s)
        except LogError as error:
            text = f"{topic}/{number}: the tables were not compared ({error}): try again"
            row["known_differences"].append(text)
            row["has_failed_back"] = True
        return []
    row["has_failed_back"] = True
    row["begins_at"] = failback.ranges[0].home if failback.ranges else planned.source
    return [
        EqualRange(
            topic=topic,
            target=topic,
            partition=number,
            from_offset=offsets.home,
            to_offset=offsets.home_end,
            target_from=offsets.survivor,
            target_to=offsets.survivor_end,
            schema_ids=rule.schema_ids,
        )
        for offsets in failback.ranges
    ]


async def _compare_tables(
    mirror: Mirror, source: str, row: CopyProgress, deadline_s: float
) -> None:
    """The result holds only if nothing is written meanwhile."""
    inspector = mirror.inspector
    tp = (row["topic"], row["partition"])

    async def is_idle() -> bool:
        ours = await inspector.bounds(inspector.region, *tp)
        theirs = await inspector.bounds(source, *tp)
        is_stable = ours.last_stable_offset == ours.high_watermark
        return is_stable and theirs.high_watermark == row["copied_to"]

    if not await is_idle():
        return
    our_end = (await inspector.bounds(inspector.region, *tp)).high_watermark
    pair = TablePair(source, tp, row["copied_to"] or 0, our_end)
    sums = await mirror.tables.compare(pair, deadline_s)
    if (
        not await is_idle()
        or (await inspector.bounds(inspector.region, *tp)).high_watermark > our_end
    ):
        mirror.tables.forget(pair)
        return
    if sums is None:
        row["is_unfinished"] = True
        return
    keys = sums.ours.keys if sums.are_equal else None
    row["has_failed_back"] = True
    row["table_keys"] = keys
    row["begins_at"] = None
    if keys is None:
        row["known_differences"].append("{}/{}: the two tables differ".format(*tp))
        return
    equal = "{}/{}: the two tables are equal: clear the warning with `dwcp mirror resume`"
    row["known_differences"] = [
        equal.format(*tp) if Problem.parse(text).is_table_doubt else text
        for text in row["known_differences"]
    ]
