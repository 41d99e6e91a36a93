"""Reads where consumer groups are at the source, and where they would continue at the target."""

from collections.abc import Mapping, Sequence

from connectors.log import GroupCommits, ListedGroup, Log
from connectors.records import records_until
from schemas.errors import LogError
from streams.mirror.doctor.preview import Flow
from streams.mirror.doctor.report import Finding, FlowReport, GroupPosition
from streams.mirror.groups.homes import Homes
from streams.mirror.protocol.mirrormaker_records import read_checkpoint
from streams.mirror.topics.topic import MirroredTopic


async def read_groups(
    flow: Flow, homes: Homes, topics: Sequence[MirroredTopic], report: FlowReport
) -> dict[str, list[GroupPosition]]:
    """Return each group's positions in these topics, and report the others; raises LogError."""
    # The target first: an offset that is synced meanwhile would seem to be ahead of its group.
    checkpoints = await _checkpoints(flow, report)
    _, at_target = await _commits(flow.target_log)
    listed, at_source = await _commits(flow.source_log)
    named = {name for name in homes.spelled(()) if homes.is_from(name, flow.source)}
    at_source |= await _hidden(flow.source_log, named - at_source.keys())
    at_target |= await _hidden(flow.target_log, at_source.keys() - at_target.keys())
    targets = {topic.name: topic.target_name for topic in topics}
    groups = {}
    for name, source in sorted(at_source.items()):
        is_covered = homes.is_from(name, flow.source)
        if isinstance(source, LogError):
            if is_covered:
                report.add(Finding.UNKNOWN, f"group {name} at the source: {source}")
                unknown = {"would_skip": None, "would_repeat": None}
                report.groups.append({"group": name, **unknown, "partitions": []})
            continue
        target = at_target.get(name, GroupCommits({}))
        positions = []
        for (topic, number), (offset, _) in sorted(source.commits.items()):
            if topic in targets:
                tp = (targets[topic], number)
                position = GroupPosition(
                    name, topic, number, offset, None, listed[name].has_members
                )
                _place(position, flow, target, tp, checkpoints.get((name, *tp)))
                positions.append(position)
        is_uncovered = homes.of(name) is None
        if positions and is_uncovered:
            report.uncovered_groups.append(name)
        is_synced = is_uncovered and any(p.target_offset is not None for p in positions)
        if positions and (is_covered or is_synced):
            groups[name] = positions
    shared = sorted(name for name, group in listed.items() if group.is_share_group)
    report.notes += (f"{name} is a share group, whose progress is not synced" for name in shared)
    return groups


def _place(
    position: GroupPosition,
    flow: Flow,
    target: GroupCommits | LogError,
    tp: tuple[str, int],
    checkpoint: int | None,
) -> None:
    if isinstance(target, LogError):
        position.doubt = f"at the target: {target}"
    elif tp in target.commits:
        position.target_offset = target.commits[tp].offset
    elif not flow.mirrormaker.sync_group_offsets:
        position.target_offset = checkpoint
    if checkpoint is not None and position.target_offset is not None:
        position.may_trail |= position.target_offset >= checkpoint


async def _commits(
    log_: Log,
) -> tuple[Mapping[str, ListedGroup], dict[str, GroupCommits | LogError]]:
    """Ask only about listed groups: a search for a coordinator can create `__consumer_offsets`."""
    async with log_.consumer_groups() as groups:
        listed = await groups.listed()
        names = [name for name, group in listed.items() if not group.is_share_group]
        return listed, await groups.commits_of(names)


async def _hidden(log_: Log, names: set[str]) -> dict[str, LogError]:
    async with log_.consumer_groups() as groups:
        return dict.fromkeys(await groups.denied(names), LogError("this login may not describe it"))


async def _checkpoints(flow: Flow, report: FlowReport) -> dict[tuple[str, str, int], int]:
    log_, name = flow.target_log, flow.mirrormaker.checkpoint_topic
    offsets: dict[tuple[str, str, int], int] = {}
    try:
        if flow.mirrormaker.checkpoints and await log_.inspect_topics([name]):
            starts, ends = await log_.start_offsets(name), await log_.end_offsets(name)
            async for _, record in records_until(log_, name, starts, ends):
                if checkpoint := read_checkpoint(record):
                    offsets[checkpoint[0]] = checkpoint[1].downstream
    except LogError as error:
        report.notes.append(f"the checkpoints are unknown: {error}")
        return {}
    return offsets
