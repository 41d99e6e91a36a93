"""Finds the problem that each of a node's problems follows from. Pure.

A problem declares what it `breaks` and what it `needs`. It follows from the first problem that
breaks one of its needs, or from that one's own cause.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace

from streams.monitoring.problems import Dependency, Problem, ProblemRow


def with_causes(problems: Sequence[Problem]) -> list[Problem]:
    """Fill in `follows_from` and `consequences`."""
    breakers: dict[Dependency, Problem] = {}
    for problem in problems:
        for dependency in problem.breaks:
            breakers.setdefault(dependency, problem)

    def first_cause(problem: Problem) -> Problem:
        chain = [problem]
        while cause := next(filter(None, map(breakers.get, chain[-1].needs)), None):
            if cause in chain:  # problems that explain each other are all shown
                return cause
            chain.append(cause)
        return chain[-1]

    causes = [first_cause(problem) for problem in problems]
    counts = Counter(cause for one, cause in zip(problems, causes, strict=True) if cause != one)
    return [
        replace(one, consequences=counts[one]) if cause == one else _following(one, cause)
        for one, cause in zip(problems, causes, strict=True)
    ]


def _following(problem: Problem, cause: Problem) -> Problem:
    return replace(problem, follows_from=cause.id)


def first_causes(rows: Iterable[ProblemRow]) -> list[ProblemRow]:
    """Return the rows of one node that follow from no other."""
    return [row for row in rows if "follows_from" not in row]
