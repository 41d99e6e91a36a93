"""Why a node is not ready. Pure."""

from collections.abc import Iterable

from streams.monitoring.problems import NODE, OWN_KAFKA, Problem, ProblemKind, Severity


def not_ready(others: Iterable[Problem], *, has_state: bool, holds_partitions: bool) -> Problem:
    """Return the problem of a node that is not ready, given its other problems."""
    kinds = {problem.kind for problem in others}
    if not has_state or ProblemKind.PARTITION_STOPPED in kinds:
        return Problem(NODE, ProblemKind.NOT_READY, Severity.UNKNOWN, "it is not ready yet")
    is_stuck = ProblemKind.KAFKA_UNREADABLE in kinds and not holds_partitions
    severity = Severity.FAILED if is_stuck else Severity.DEGRADED
    cause = "partitions are being loaded"
    return Problem("state", ProblemKind.NOT_READY, severity, cause, needs=(OWN_KAFKA,))
