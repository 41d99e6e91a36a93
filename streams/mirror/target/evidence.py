"""Derives a partition's status from what was recently observed. Pure.

No state is stored, so none can be left over: a partition is `up` only while both the source's high
watermark and the end of the mirror partition have been compared with its position.
"""

import functools
import shlex
from collections.abc import Iterable
from typing import Final, NamedTuple

from streams.mirror.model import copy_status as status
from streams.mirror.model.copy_status import CopyStatus
from streams.mirror.model.problems import (
    OFFSETS_INCOMPARABLE,
    TOPIC_BLOCKED,
    Cause,
    Problem,
    remedy,
)
from streams.mirror.target.partition import Partition, Phase
from streams.mirror.topics.topic import MirroredTopic

OVERDUE_S: Final = 10.0  # a start, check or commit that takes longer is reported as `waiting`

Verdict = tuple[str, Problem | None]


class Surroundings(NamedTuple):
    """What a task knows beyond the partition.

    Attributes:
        region: The target region.
        outage: Set while no upstream answers.
        committed_s: When the partition's writer last committed records of any partition.
    """

    region: str
    now_s: float
    outage: Problem | None = None
    committed_s: float = 0.0


def status_of(partition: Partition, around: Surroundings) -> CopyStatus:
    """Return a partition's status."""
    topic, position = partition.topic, partition.valid_position
    trimmed = () if partition.trimmed is None else (str(partition.trimmed),)
    copy = CopyStatus(
        topic.target_name,
        offset=None if position is None else position.offset,
        records=partition.records,
        bytes=partition.bytes,
        timed_records=partition.timed_records,
        latency_sum_s=partition.latency_sum_ms / 1_000,
        warnings=(*partition.warnings, *trimmed, *topic.warnings),
        topic_id=topic.source.info.topic_id,
        target_id=topic.target_id,
    )
    if partition.source_checked_s is not None:
        copy.checked_s = around.now_s - partition.source_checked_s
        if copy.checked_s <= status.FRESH_S:
            copy.lag_records, copy.lag_s = _lag(partition)
    verdict = _held_up(partition, around) or _unchecked(partition, copy, around)
    copy.set_state(*(verdict or _progress(partition, copy.lag_s or 0.0, around)))
    if partition.phase is Phase.STOPPED and partition.problem is not None:
        copy.cause = str(partition.problem.cause)  # also under a pause: `resume` needs to know
        copy.resume_offset = partition.problem.resume_offset
    if topic.rule.paused:
        copy.state, copy.reason = status.PAUSED, "paused by command"
    if topic.rule.promoted:
        text = f"it is now a normal topic of {around.region}"
        if position is None and partition.position is not None:
            regions = ("--from", topic.rule.source, "--to", around.region)
            command = shlex.join(("dwcp", "mirror", "reverse", topic.name, *regions))
            text += f"; if it has been lost here since, `{command}` fills it again"
        copy.set_state(status.PAUSED, Problem(Cause.PROMOTED, text))
    return copy


def plainly_up(partitions: Iterable[Partition], now_s: float) -> set[Partition]:
    """Return partitions that `status_of` calls `up` without warnings while the source answers.

    It may leave some out. Periodic work skips these, at a tenth of the cost of their status.
    """
    is_sound = functools.cache(_is_sound)
    return {
        partition
        for partition in partitions
        if partition.phase is Phase.COPYING
        and not (partition.problem or partition.target_problem or partition.decision)
        and not (partition.warnings or partition.trimmed)
        and (report := partition.report) is not None
        and report.problem is None
        and report.age_s <= status.CATCHING_UP_S
        and (source_s := partition.source_checked_s) is not None
        and (target_s := partition.target_checked_s) is not None
        and now_s - source_s <= status.FRESH_S
        and now_s - target_s <= OVERDUE_S
        and (position := partition.position) is not None
        and is_sound(partition.topic, position.topic_id, position.target_id)
    }


def _is_sound(topic: MirroredTopic, topic_id: str, target_id: str) -> bool:
    return (
        topic.accepts(topic.source.info.partition_count - 1)
        and (topic_id, target_id) == (topic.source.info.topic_id, topic.target_id)
        and not (topic.check_error or topic.warnings or topic.rule.promoted)
    )


def _lag(partition: Partition) -> tuple[int | None, float | None]:
    report, position, problem = partition.report, partition.valid_position, partition.problem
    if report is None or report.problem or position is None or partition.decision:
        return None, None
    is_lost = problem is not None and problem.cause in OFFSETS_INCOMPARABLE
    if is_lost or position.topic_id != partition.topic.source.info.topic_id:
        return None, None
    if report.high_watermark is None:
        return report.records, report.age_s
    records = max(0, report.high_watermark - position.offset)
    return records, report.age_s if records else 0.0


def _held_up(partition: Partition, around: Surroundings) -> Verdict | None:
    topic, problem = partition.topic, partition.problem
    if topic.rule.paused:
        return status.PAUSED, None
    if partition.phase is Phase.STOPPED and problem is not None:
        regions = ("--from", topic.rule.source, "--to", around.region)
        command = shlex.join(("dwcp", "mirror", "resume", topic.name, *regions))
        text = problem.text
        if problem.cause == Cause.UNKNOWN_POSITION:
            text += _hazards_of_resuming(topic)
        elif problem.cause == Cause.TOPIC_RECREATED and topic.rule.same_name:
            text += (
                "; if it was restored from here, going on repeats all: use `dwcp mirror reverse`"
            )
        return status.STOPPED, problem._replace(text=f"{text}; {remedy(problem, command)}")
    blocker = topic.refusal or topic.blocker
    if blocker is not None and blocker.cause in TOPIC_BLOCKED:
        return status.STOPPED, blocker
    if around.outage is not None or (blocker is not None and blocker.cause == Cause.NO_LINK):
        return status.DOWN, around.outage or blocker
    at_source = None if partition.report is None else partition.report.problem
    problem = blocker or problem or at_source or partition.target_problem or topic.check_error
    return None if problem is None else (status.WAITING, problem)


def _hazards_of_resuming(topic: MirroredTopic) -> str:
    text, source = "", topic.rule.source
    if topic.rule.same_name:
        text += f"; if {source} got it from here, going on is a loop: use `dwcp mirror reverse`"
    if topic.rule.follow_settings and not topic.is_ours:
        text += "; going on gives it the source topic's retention, which may delete what it holds"
    return text


def _unchecked(partition: Partition, copy: CopyStatus, around: Surroundings) -> Verdict | None:
    checked_s = partition.target_checked_s
    if not partition.topic.accepts(partition.number):
        text = f"{copy.target} is being created or checked"
    elif checked_s is None or around.now_s - checked_s > OVERDUE_S:
        text = f"this region's Kafka has not confirmed the end of {copy.target}"
    elif copy.offset is None or partition.decision:
        text = "the first position has not been stored"
    elif copy.lag_records is None:
        text = f"{partition.topic.rule.source} has not reported the high watermark"
    else:
        return None
    is_new = around.now_s - partition.active_s <= OVERDUE_S
    return status.STARTING if is_new else status.WAITING, Problem(Cause.NOT_CHECKED, text)


def _progress(partition: Partition, lag_s: float, around: Surroundings) -> Verdict:
    state, report, position = status.copying_state(lag_s), partition.report, partition.position
    if state == status.UP or report is None or position is None:
        return state, None
    name = f"{partition.topic.name}/{partition.number}"
    if report.last_stable_offset is not None and position.offset >= report.last_stable_offset:
        text = (
            f"an open transaction at the source holds back {name} from offset {position.offset} on"
        )
        return status.WAITING if lag_s > OVERDUE_S else state, Problem(Cause.OPEN_TRANSACTION, text)
    idle_s = around.now_s - max(around.committed_s, partition.active_s)
    if min(lag_s, idle_s) > OVERDUE_S and (partition.queue or not partition.topic.rule.limit_mib_s):
        text = (
            "this region's Kafka has not committed"
            if partition.queue
            else "the link has not delivered"
        )
        return status.WAITING, Problem(
            Cause.NO_PROGRESS, f"{text} records of {name} for over {OVERDUE_S:.0f} s"
        )
    return state, None
