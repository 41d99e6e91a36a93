"""Lifts the retention of the state topics where that is ours to do, and says why it is not."""

from typing import Final, NoReturn

import structlog

from connectors.kafka.admin.topic_risks import alter_command, limit_of
from connectors.log import Log, TopicDescription
from connectors.retries import Retries
from schemas.errors import LogError, LogUnavailableError, UpgradeAwaitedError
from schemas.levels import TRIMMED_STATE
from streams.federation.io.levels import Levels
from streams.lifted_retention import HOUR_MS, LIFTED_MS, RETENTION, lifted, lifted_hours
from streams.monitoring.problems import Problem, ProblemKind, Severity
from streams.topics import APPLIED

log = structlog.get_logger(__name__)

INTERVAL_S: Final = 60.0
_GRANT: Final = "grant the nodes what `dwcp kafka acls` prints, or have the cluster allow it"


class RetentionLifter:
    """The lifter takes over a retention that equals `state.retention_hours`, and no other.

    Every release has created the topics with that. It alters a topic at most once while the node
    runs, so it fights neither an operator who sets it back, nor a node with another file.

    Attributes:
        problems: What the last check has found.
    """

    def __init__(self, log_: Log, levels: Levels, retention_hours: int, bootstrap: str) -> None:
        self.problems: list[Problem] = []
        self._log = log_
        self._levels = levels
        self._hours = retention_hours
        self._bootstrap = bootstrap
        self._lifted_ids: set[str] = set()

    async def run(self) -> NoReturn:
        """Work until cancelled. `OwnTopicsModule` reports settings that cannot be read."""
        retries = Retries("retention.not_checked", has_own_status=True)
        await retries.repeat(self._check, INTERVAL_S)

    async def _check(self) -> None:
        described = (await self._log.inspect_topics(APPLIED)).values()
        found = [await self._lift(one) for one in described if isinstance(one, TopicDescription)]
        self.problems = [problem for problem in found if problem is not None]

    async def _lift(self, topic: TopicDescription) -> Problem | None:
        name, topic_id = topic.info.name, topic.info.topic_id
        hours = lifted_hours(topic)
        is_first = topic_id not in self._lifted_ids
        if hours is None:
            is_ours = topic.effective_settings.get(RETENTION) == str(self._hours * HOUR_MS)
            if not (is_ours and is_first):
                return self._operators_problem(topic)
        if problem := await self._trimming_problem(name, hours):
            return problem
        if is_first and hours != self._hours and (refusal := await self._alter(name)):
            remedy = f"{_GRANT}, or run {self._command(name, lifted(self._hours))}"
            if hours is None:
                return _kept(name, f"nodes cannot lift its retention ({refusal})", remedy)
            cause = f"{name} keeps changes for {hours} hours, not {self._hours} ({refusal})"
            return _warning(cause, remedy)
        self._lifted_ids.add(topic_id)
        return None

    def _operators_problem(self, topic: TopicDescription) -> Problem | None:
        name, found = topic.info.name, topic.effective_settings.get(RETENTION)
        if found is None:
            remedy = "start the nodes again before the cluster's retention ends, whenever they stop"
            return _kept(name, f"Kafka does not tell its {RETENTION}", remedy)
        # `OwnTopicsModule` warns of a shorter one, and an unlimited one loses nothing.
        if not self._hours * HOUR_MS <= limit_of(found) < LIFTED_MS:
            return None
        remedy = (
            "to let nodes delete them instead, set state.retention_hours as you want it, and run "
            f"{self._command(name, lifted(self._hours))}"
        )
        return _kept(name, f"somebody has set its {RETENTION} = {found}", remedy)

    async def _trimming_problem(self, name: str, hours: int | None) -> Problem | None:
        """Return why not all nodes can delete a topic's records, if that is so."""
        try:
            await self._levels.require(TRIMMED_STATE)  # 0.8.0 deletes none
            await self._log.delete_records(name, 0, 0)  # Kafka checks it, and has nothing to do
        except LogUnavailableError:
            raise
        except UpgradeAwaitedError as error:
            obstacle, remedy = str(error), "finish the upgrade"
        except LogError as error:
            obstacle, remedy = f"nodes cannot delete its records ({error})", _GRANT
        else:
            return None
        if hours is None:
            return _kept(name, obstacle, remedy)
        restoring = self._command(name, str(hours * HOUR_MS))
        cause = f"{name} grows and keeps erased data, because {obstacle}"
        return _warning(cause, f"{remedy}; or give the job back to Kafka: {restoring}")

    async def _alter(self, name: str) -> str | None:
        """Lift a topic's retention, or return why Kafka refuses."""
        try:
            refused = await self._log.alter_topic_settings(name, {RETENTION: lifted(self._hours)})
        except LogUnavailableError:
            raise
        except LogError as error:
            return str(error)
        if not refused:
            log.info("retention.lifted", topic=name, retention_hours=self._hours)
        return refused.get(RETENTION)

    def _command(self, name: str, retention_ms: str) -> str:
        return alter_command(name, {RETENTION: retention_ms}, self._bootstrap)


def _kept(name: str, obstacle: str, remedy: str) -> Problem:
    cause = f"{name} loses changes if all nodes are off for its retention, because {obstacle}"
    return _warning(cause, remedy)


def _warning(cause: str, remedy: str) -> Problem:
    return Problem("kafka", ProblemKind.RETENTION_RISK, Severity.WARNING, cause, remedy)
