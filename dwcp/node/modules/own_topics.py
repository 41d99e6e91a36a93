"""Warns while Kafka could lose records of the topics that a node uses, or keep erased ones.

It alters no topic. It looks again and again, because a default of the brokers may change.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Final

import structlog

from connectors.kafka.admin.topic_risks import POLICY, Risk, alter_command, erasure_risks, risks_of
from connectors.log import TopicDescription, TopicSpec
from connectors.retries import Retries
from connectors.supervisor import running
from dwcp.node.health.replicas import configured_problems, unconfigured_problems
from dwcp.node.module import Module, Node
from dwcp.node.preparation import NODE_TOPICS
from schemas.access_errors import KafkaAccessError
from schemas.errors import LogError, TopicMismatchError
from streams.monitoring.problems import Problem, ProblemKind, Severity
from streams.topics import (
    MERGED,
    TopicSettings,
    compaction_lag_ms,
    is_own,
    log_specs,
    merged_spec,
    topic_specs,
)

log = structlog.get_logger(__name__)

INTERVAL_S: Final = 60.0  # by default, Kafka applies retention every five minutes

Descriptions = Mapping[str, TopicDescription | LogError]
FindRisks = Callable[[TopicDescription], Iterator[Risk]]


class OwnTopicsModule(Module):
    """Checks the topics of a node and of its other `modules`."""

    def __init__(self, node: Node, modules: Sequence[Module]) -> None:
        self._node = node
        self._modules = modules
        self._names = {*NODE_TOPICS, *(name for module in modules for name in module.topics)}
        if node.config.state.merged_topic and node.config.state.enabled:
            self._names.add(MERGED)
        self._merged_id: str | None = None  # once it is known to be ours
        self._problems: list[Problem] = []

    async def start(self, stack: AsyncExitStack) -> None:
        """See `Module`."""
        await stack.enter_async_context(running([self._run]))

    def problems(self) -> list[Problem]:
        """Return what the last check has found."""
        return self._problems

    async def _run(self) -> None:
        # `SettingsProbe` reports a Kafka that does not answer.
        retries = Retries("topic.not_checked", has_own_status=True)
        await retries.repeat(self._check, INTERVAL_S)

    async def _check(self) -> None:
        existing = await self._node.log.list_topics()
        checks: dict[str, FindRisks] = {s.name: partial(risks_of, s) for s in self._specs()}
        checks |= _copy_checks(existing)
        described = await self._node.log.inspect_topics([*checks])
        if MERGED in described and not await self._is_ours(described[MERGED]):
            del described[MERGED]  # its publishers say why, and it is nothing to alter
        problems = [
            *_setting_problems(checks, described, self._node.client["bootstrap_servers"]),
            *await self._replica_problems(existing),
        ]
        for problem in problems:
            if problem not in self._problems:
                log.warning("topic.unsafe", text=problem.cause, remedy=problem.remedy)
        self._problems = problems

    async def _is_ours(self, merged: TopicDescription | LogError) -> bool:
        """Tell whether we may use `dwcp.merged`, and no other application has written to it."""
        # A node that only mirrors loads no CRDTs.
        from streams.state.merged.takeover import check_not_foreign  # noqa: PLC0415

        if isinstance(merged, LogError):
            return not isinstance(merged, KafkaAccessError)
        if merged.info.topic_id != self._merged_id:
            try:
                await check_not_foreign(self._node.log, MERGED)
            except (TopicMismatchError, KafkaAccessError):
                return False
            self._merged_id = merged.info.topic_id
        return True

    async def _replica_problems(self, existing: Collection[str]) -> list[Problem]:
        """Mirror topics get a command of their own, because it may copy much more."""
        node = self._node
        bootstrap = node.client["bootstrap_servers"]
        own = {*filter(is_own, existing)}
        if configured := node.config.state.replication_factor:
            layout = await node.log.replica_layout(own)
            return [*configured_problems(layout, own, configured, bootstrap)]
        mirrored = {name for module in self._modules for name in module.mirror_topics()} - own
        layout = await node.log.replica_layout(own | mirrored)
        return [
            *unconfigured_problems(layout, own, bootstrap),
            *unconfigured_problems(layout, mirrored, bootstrap),
        ]

    def _specs(self) -> list[TopicSpec]:
        config, factor = self._node.config, self._node.replication_factor
        settings = TopicSettings(config.state.partition_count, factor, config.state.retention_hours)
        logs = log_specs(config.consensus.groups, factor)
        specs = (*topic_specs(settings), *logs, merged_spec(settings))
        outputs = (name for module in self._modules for name in module.outputs())
        checked = [spec for spec in specs if spec.name in self._names]
        return [*checked, *(merged_spec(settings, name) for name in outputs)]


def _copy_checks(existing: Collection[str]) -> dict[str, FindRisks]:
    """Return a check for each copy of another region's topic that an erasure relies on."""
    return {
        name: partial(_copy_risks, lag_ms)
        for name in sorted(existing)
        if (lag_ms := compaction_lag_ms(name)) and not is_own(name)
    }


def _copy_risks(wanted_lag_ms: int, copy: TopicDescription) -> Iterator[Risk]:
    """Leave its other settings to the mirror."""
    if "compact" in copy.effective_settings.get(POLICY, "compact"):
        yield from erasure_risks(str(wanted_lag_ms), copy)


def _setting_problems(
    checks: Mapping[str, FindRisks], described: Descriptions, bootstrap: str
) -> Iterator[Problem]:
    for name, find_risks in checks.items():
        topic = described.get(name)
        if isinstance(topic, LogError):
            cause = f"{name} has settings that could not be read: {topic}"
            yield _warning(cause, "check that topic, and this node's permissions")
        elif topic is not None and (risks := [*find_risks(topic)]):
            cause = f"{name} has {' and '.join(map(str, risks))}"
            needed = {risk.name: risk.needed for risk in risks}
            yield _warning(cause, f"run {alter_command(name, needed, bootstrap)}")


def _warning(cause: str, remedy: str) -> Problem:
    return Problem("kafka", ProblemKind.RETENTION_RISK, Severity.WARNING, cause, remedy)
