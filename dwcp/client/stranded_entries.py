"""Reads the entries of a service log that a takeover has left behind in a region."""

import shlex
from collections.abc import AsyncIterator, Callable
from typing import TYPE_CHECKING, NamedTuple

from dwcp.client.logs import RegionLogs
from dwcp.client.shared import ClientError, LogEntry

if TYPE_CHECKING:
    from streams.service_logs.summary import StrandedTail


class StrandedTails(NamedTuple):
    """A log's stranded tails, the oldest first. `doubt` says why there may be more."""

    tails: "list[StrandedTail]"
    doubt: str


async def stranded_tails(logs: RegionLogs, name: str) -> StrandedTails:
    """Ask a region what it has stranded."""
    summary = await logs.summary(name)
    doubted: list[str] = []
    if summary["failover"] and summary["origin"] == logs.region:
        # An origin that has just returned may not have heard of a takeover.
        doubted = await logs.unconfirming_targets(name)
        summary = await logs.summary(name)
    doubt = ""
    if later := summary["superseded_by"]:
        text = f"the history of {later['origin']} is not here yet, so more may be stranded"
        doubt = f"{text}: repeat the command"
    elif doubted and summary["origin"] == logs.region:
        text = f"no confirmation from {', '.join(doubted)}, which may have taken the log over"
        doubt = f"{text}: see `dwcp log list`, and repeat the command"
    return StrandedTails([*reversed(summary["stranded_tails"])], doubt)


async def tail_entries(
    logs: RegionLogs, name: str, tail: "StrandedTail", on_problem: Callable[[str], None]
) -> AsyncIterator[LogEntry]:
    """Yield a tail's entries. `on_problem` is told of those that cannot be read so."""
    epoch = tail["epoch"]
    first_held = (await logs.summary(name, logs.region, epoch))["first_index"]
    if first_held > tail["first_index"]:
        command = shlex.join(["dwcp", "log", "read", name, "--origin", logs.region])
        on_problem(
            f"the stranded entries before {first_held:,} are only in a snapshot: "
            f"save it with `{command} --epoch {epoch} --snapshot FILE`"
        )
    from_index = max(first_held, tail["first_index"])
    try:
        async for entry in logs.read_log(name, from_index, origin=logs.region, epoch=epoch):
            yield entry
    except ClientError as error:
        if error.reason != "UnknownSchema":
            raise
        on_problem(f"epoch {epoch}: {error}; read the rest from Kafka")
