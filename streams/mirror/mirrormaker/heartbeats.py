"""Writes MirrorMaker 2's heartbeats at the target, for as long as the source is being read."""

from typing import NoReturn

from connectors.timing import wall_ms
from streams.mirror.mirrormaker.control_topic import MirrorMakerTopic
from streams.mirror.model.copy_status import CATCHING_UP, UP
from streams.mirror.protocol.mirrormaker_records import heartbeat_record
from streams.mirror.rules.naming import is_control, target_name
from streams.mirror.target.task import MirrorTask


async def write_heartbeats(
    topic: MirrorMakerTopic, key: bytes, interval_s: float, task: MirrorTask
) -> NoReturn:
    """Write until cancelled. Each node speaks for its own partitions, so none has to ask others."""

    async def beat() -> None:
        is_mirrored = any(
            rule.pattern.is_name and target_name(rule, rule.topic) == topic.name
            for rule in task.rules
        )
        if not is_mirrored and _is_reading(task):
            await topic.append([heartbeat_record(key, wall_ms())])

    await topic.repeat(beat, interval_s)


def _is_reading(task: MirrorTask) -> bool:
    if not all(map(is_control, task.topics)):
        tps = (tp for tp in task.partitions if not is_control(tp[0]))
        return any(task.copier.status_of(tp).state in (UP, CATCHING_UP) for tp in tps)
    # No topic matches yet, so the source's list of topics is all there is to read.
    return (
        task.context.workload.is_leader
        and any(not (rule.paused or is_control(rule.topic)) for rule in task.rules)
        and any(
            upstream.is_alive and upstream.listing is not None and not upstream.kafka_error
            for upstream in task.router.upstreams
        )
    )
