"""The warnings of topics that have too few replicas. Pure.

A cluster may have grown since the first start, or have hidden its size from it.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator
from typing import Final

from connectors.kafka.admin.reassignment import ReplicaLayout, reassign_command
from connectors.kafka.admin.topics import COPIES
from schemas.wording import shown_names
from streams.monitoring.problems import Problem, ProblemKind, Severity

NAMES_SHOWN: Final = 25  # all that a new region has


def unconfigured_problems(
    layout: ReplicaLayout, topics: Collection[str], bootstrap: str
) -> Iterator[Problem]:
    """Name the topics that have fewer than three replicas, although more brokers are up."""
    broker_count = len(layout.racks)
    wanted = min(COPIES, broker_count)
    for count, names in _by_factor(layout, topics, wanted):
        cause = f"{_factor_of(names)} is {count}, although {broker_count} brokers are up"
        remedy = (
            f"set `state.replication_factor: {count}` to keep that; or add replicas, and restart "
            "the nodes afterwards for the sake of new topics. To add them, run "
            f"{reassign_command(layout, names, wanted, bootstrap)}"
        )
        if wanted < COPIES:
            remedy = f"start a third broker first, since writes need both of two replicas; {remedy}"
        yield Problem("kafka", ProblemKind.TOO_FEW_REPLICAS, Severity.WARNING, cause, remedy)


def configured_problems(
    layout: ReplicaLayout, topics: Collection[str], configured: int, bootstrap: str
) -> Iterator[Problem]:
    """Name the topics that have fewer replicas than `state.replication_factor`."""
    for count, names in _by_factor(layout, topics, configured):
        cause = f"{_factor_of(names)} is {count}, not {configured}"
        advice = f"set `state.replication_factor: {count}` if the service replicates by itself"
        if len(layout.racks) < configured:
            remedy = f"{advice}, or have {configured} brokers up, so that replicas can be added"
        else:
            remedy = f"{advice}, or run {reassign_command(layout, names, configured, bootstrap)}"
        yield Problem("kafka", ProblemKind.RETENTION_RISK, Severity.WARNING, cause, remedy)


def _by_factor(
    layout: ReplicaLayout, topics: Collection[str], wanted: int
) -> list[tuple[int, list[str]]]:
    """Topics that were created together have the same count, so they share a problem."""
    names_by_count = defaultdict[int, list[str]](list)
    for name, count in sorted(layout.factors().items()):
        if name in topics and count < wanted:
            names_by_count[count].append(name)
    return sorted(names_by_count.items())


def _factor_of(names: list[str]) -> str:
    return f"the replication factor of {shown_names(names, NAMES_SHOWN)}"
