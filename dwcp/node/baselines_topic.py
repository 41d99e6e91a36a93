"""Migrates a `dwcp.baselines` that 0.1.0 created without retention."""

from dataclasses import replace
from typing import Final

import structlog

from connectors.kafka.admin.topic_risks import alter_command
from connectors.log import Log, TopicSpec
from schemas.errors import LogError
from streams.topics import BASELINES

log = structlog.get_logger(__name__)

_POLICY: Final = "cleanup.policy"
_RETENTION: Final = "retention.ms"
_SIZE: Final = "retention.bytes"


async def add_retention(log_: Log, specs: list[TopicSpec]) -> list[TopicSpec]:
    """Add retention to a `dwcp.baselines` that is only compacted; return the specs left to check.

    The topic works with either policy, so a node that may not alter it warns and starts.
    """
    if BASELINES not in await log_.list_topics():
        return specs
    existing = await log_.describe_topics([BASELINES])
    if not existing or existing[0].settings.get(_POLICY) != "compact":
        return specs
    spec = next(spec for spec in specs if spec.name == BASELINES)
    changes = {name: spec.settings[name] for name in (_POLICY, _RETENTION)}
    if _SIZE in existing[0].settings:  # the new policy would put that limit in force
        changes[_SIZE] = spec.settings[_SIZE]
    try:
        await log_.set_topic_settings(BASELINES, {**existing[0].settings, **changes})
    except LogError as error:
        remedy = f"old baselines are kept until you run: {alter_command(BASELINES, changes)}"
        log.warning("topic.not_upgraded", error=str(error), text=remedy)
    else:
        log.info("topic.upgraded", topic=BASELINES, settings=changes)
    # Brokers learn of a change with a delay, so checking it at once could fail.
    unchanged = {name: value for name, value in spec.settings.items() if name not in changes}
    return [replace(spec, settings=unchanged) if other is spec else other for other in specs]
