"""Keeps a bug in the search for problems from taking the status and the metrics with it."""

from collections.abc import Iterable, Iterator

from connectors.retries import Retries
from streams.monitoring.problems import NODE, Problem, ProblemKind, Severity


class Reporters:
    """Turns the error of a reporter into a problem, and logs it once."""

    def __init__(self) -> None:
        self._retries: dict[str, Retries] = {}

    def collect(self, name: str, problems: Iterable[Problem]) -> Iterator[Problem]:
        """Run a generator of problems as far as it gets."""
        if name not in self._retries:
            self._retries[name] = Retries(
                "health.not_judged", on=Exception, has_own_status=True, module=name
            )
        retries = self._retries[name]
        with retries.attempt():
            yield from problems
        if retries.trouble:
            cause = f"the problems of {name} are not all known: {retries.trouble}"
            yield Problem(NODE, ProblemKind.TASK_FAILING, Severity.DEGRADED, cause)
