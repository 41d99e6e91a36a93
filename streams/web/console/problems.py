"""The problems that nodes report, gathered for the overview and the timeline. Pure."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from streams.monitoring.health import health_of, urgency
from streams.monitoring.problems import NODE, Problem, ProblemKind, ProblemRow, Severity
from streams.web.console.timeline import Level, TimelineEvent

PROBLEMS_SHOWN: Final = 100
_LEVELS: Final[Mapping[str, Level]] = {
    Severity.WARNING: "warning",
    Severity.DEGRADED: "alarm",
    Severity.FAILED: "alarm",
}
_HAVE_OWN_EVENTS: Final = (
    ProblemKind.LINK_DOWN,
    ProblemKind.LINK_REFUSED,
    ProblemKind.NOT_READY,
    ProblemKind.PARTITION_STOPPED,
    ProblemKind.TOPIC_NOT_MIRRORED,
)


class PlacedProblem(ProblemRow):
    """A problem, and who has it. `node` is empty for a whole region."""

    region: str
    node: str


def placed(problems: Iterable[ProblemRow], region: str, node: str = "") -> list[PlacedProblem]:
    """Say who has these problems."""
    return [PlacedProblem(**row, region=region, node=node) for row in problems]


def unheard(region: str, cause: str) -> list[PlacedProblem]:
    """Return the problem that the health of some nodes is not known here."""
    remedy = f"run `dwcp status` with the --url of each node of {region}"
    problem = Problem(NODE, ProblemKind.NOT_CHECKED, Severity.UNKNOWN, cause, remedy)
    return placed([problem.to_json()], region)


def joint_verdict(
    views: Sequence[Mapping[str, Any]], silent: Iterable[PlacedProblem] = ()
) -> dict[str, Any]:
    """Return `health` and `problems` of the views of several nodes or regions."""
    problems = [*silent]
    for view in views:
        if "problems" in view:
            problems += view["problems"]
        else:
            cause = f"{view['node']} runs an older release, which tells the console no problems"
            problems += unheard(view["region"], cause)
    problems.sort(key=lambda row: urgency(row["severity"]))
    health = health_of(row["severity"] for row in problems)
    return {"health": health, "problems": problems[:PROBLEMS_SHOWN]}


def problem_events(
    now_ms: int, before: Iterable[ProblemRow], current: Iterable[ProblemRow]
) -> Iterator[TimelineEvent]:
    """Yield an event for each kind of problem that has begun or ended."""
    old, new = _by_title(before), _by_title(current)
    for title, row in new.items():
        if title not in old:
            yield TimelineEvent(now_ms, _LEVELS[row["severity"]], title, f"{row['cause']}.")
    for title in old:
        if title not in new:
            yield TimelineEvent(now_ms, "info", f"Resolved: {title.lower()}")


def _by_title(problems: Iterable[ProblemRow]) -> dict[str, ProblemRow]:
    titled: dict[str, ProblemRow] = {}
    for row in problems:
        if row["severity"] in _LEVELS and row["kind"] not in _HAVE_OWN_EVENTS:
            title = f"{row['kind']} ({row['module']})".replace("_", " ").capitalize()
            titled.setdefault(title, row)
    return titled
