"""Tells a cutover's report what becomes of the settings of the original topics."""

from collections.abc import Collection

from dwcp.client.stranded import DRY_RUN, Post
from schemas.errors import NodeError
from streams.mirror.cutover.answers import TopicReversal
from streams.mirror.cutover.plan import Plan
from streams.mirror.cutover.report import Report
from streams.mirror.model.setting_changes import SettingChange


async def preview_settings(
    source: Post | None, plan: Plan, report: Report, topic_batches: list[list[str]]
) -> None:
    """Add what the last step does to these topics. A failback's are in its plan already."""
    if not plan.reverse or source is None:
        return
    try:
        for topics in topic_batches:
            kept = sorted({*topics} & {*plan.keep_retention})
            fields = {"from": plan.target, "topics": topics, "keep_retention": kept}
            answer = await source(f"/mirror/reverse{DRY_RUN}&show=settings", fields)
            report.settings += map(SettingChange.model_validate, answer["settings"])
            report.notes += answer["warnings"]
    except NodeError as error:
        report.notes.append(f"the changes to settings in {plan.source} are unknown: {error}")


def warn_of_unplanned(report: Report, reversal: TopicReversal, topics: Collection[str]) -> None:
    """Name the changes to these topics that the plan did not list."""
    unplanned = {*reversal["settings"]} - {*report.settings}
    report.warn(sorted(f"not in the plan: {c}" for c in unplanned if c.topic in topics))


async def restore_settings(survivor: Post | None, report: Report, topics: list[str]) -> None:
    """End the overrides that appending needs, even those of a killed command."""
    if survivor is None or not topics:
        return
    try:
        answer = await survivor("/mirror/settings/undo", {"from": report.target, "topics": topics})
        report.warn(answer["warnings"])
    except NodeError as error:
        report.warn([f"timestamp settings may be overridden in {report.source}: {error}"])
