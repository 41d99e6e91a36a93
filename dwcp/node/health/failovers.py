"""What status says of the failovers into this region. Pure."""

from streams.federation.failovers import FailoverRecord, Stage
from streams.monitoring.outages import Standby, Takeover, failback_command, failover_command
from streams.monitoring.problems import NODE, Problem, ProblemKind, Severity, kafka_of, link_with


def takeover_of(record: FailoverRecord) -> Standby:
    """Describe an open failover for the outage of its region."""
    stages = {name.value: part.stage for name, part in record.parts.items()}
    taken = [name for name, stage in stages.items() if stage not in (Stage.TAKING, Stage.RETURNED)]
    unfinished = [name for name, stage in stages.items() if stage is Stage.TAKING]
    return Standby(takeover=Takeover(at_ms=record.began_ms, parts=taken, unfinished=unfinished))


def failover_problem(record: FailoverRecord, region: str) -> Problem:
    """Remind of an open failover. While its region is silent, that region's outage does."""
    home, stages = record.source, {part.stage for part in record.parts.values()}
    away = ", ".join(
        name for name, part in record.parts.items() if part.stage is not Stage.RETURNED
    )
    cause = f"{region} has taken over from {home} ({away})"
    remedy = f"fail back when you are ready, beginning with `{failback_command(home, region)}`"
    if stages & {Stage.RETURNING, Stage.CLEARING, Stage.RETURNED}:
        cause = f"the failback to {home} is unfinished: not back yet are its {away}"
        remedy = f"repeat it, beginning with `{failback_command(home, region)}`"
    elif Stage.TAKING in stages:
        cause = f"the failover from {home} to {region} is unfinished"
        remedy = f"see `{failover_command(home, region)}`, or `{failback_command(home, region)}`"
    needs = (link_with(home), kafka_of(home))
    return Problem(NODE, ProblemKind.FAILED_OVER, Severity.WARNING, cause, remedy, needs=needs)
