"""Whether a region may take a log over. A promotion and failover readiness both ask here. Pure."""

from collections.abc import Collection
from typing import Final

from schemas.errors import InvalidChangeError
from streams.mirror.model.origin_rules import OriginRule
from streams.service_logs.errors import (
    ForceNeededError,
    LogNotFoundError,
    NotOriginError,
    SecondLogError,
)
from streams.service_logs.membership import Copy, Survey
from streams.topics import SERVICE_LOGS

LOGS_MAX: Final = 256  # of one origin


def copy_to_take(name: str, survey: Survey, region: str) -> Copy:
    """Return the copy that a region would continue, or raise what even `force` does not lift."""
    topic = SERVICE_LOGS + name
    holding = survey.holdings[region]
    best = survey.best(region)
    if best is None:
        raise LogNotFoundError(f"no region that answers holds a log {name!r} with failover")
    if region not in survey.membership.members:
        raise no_target(name, region)
    for origin, allowed in holding.membership.residency.items():
        if refusal := OriginRule.of_service_log(origin, topic, allowed).refusal(region):
            raise NotOriginError(refusal)
    if survey.has_second_log(region):
        raise SecondLogError(
            f"{topic} holds another log of this name: save it, and delete the topic"
        )
    if not holding.has_room:
        raise too_many_logs(name)
    return best


def check_after_loss(name: str, survey: Survey, lost: Collection[str], region: str) -> None:
    """Raise what a promotion without `force` would get in a region that has lost some others."""
    holdings = {other: holding for other, holding in survey.holdings.items() if other not in lost}
    remaining = Survey(holdings=holdings, unreachable=survey.unreachable)
    best = copy_to_take(name, remaining, region)
    origin = best.lineage.epoch.origin
    for other in sorted(remaining.membership.members.intersection(lost) - {origin}):
        if other == survey.membership.epoch.origin:
            raise ForceNeededError(f"the promotion in {other} has not been copied yet: wait for it")
        raise ForceNeededError(
            f"{region} reaches {other} only through the origin, and could not ask it for its "
            f"entries: link {region} and {other}, by `peers` or `dwcp federation join` in both"
        )
    remaining.check_lossless(best, origin)


def promote_command(name: str, region: str) -> str:
    """Return the command that takes a log over, for a remedy."""
    arguments = f"--to {region} -- {name}" if name.startswith("-") else f"{name} --to {region}"
    return f"`dwcp log promote {arguments}`"


def without_origin(name: str, origin: str, region: str) -> str:
    """Say what a log with failover needs once its origin is evicted."""
    return (
        f"its origin {origin} was evicted: take the log over with {promote_command(name, region)}"
    )


def no_target(name: str, region: str) -> NotOriginError:
    """Return the error for a region that is no member of a log."""
    return NotOriginError(f'{region} is no target of {name!r}: name it in "regions" at the origin')


def too_many_logs(name: str) -> InvalidChangeError:
    """Return the error for a region that cannot write one more log."""
    remedy = f"a region has at most {LOGS_MAX} logs: delete the topic of an old one"
    return InvalidChangeError("log", name, remedy)
