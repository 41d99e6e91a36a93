"""Source records that were deleted before they were copied. Pure.

A partition goes on without an operator in three cases. Under `on_overrun: continue` the offsets
are lost, and a warning names them. Kafka Streams purges what it has processed from its repartition
topics; if its group's commit confirms that, nothing is lost. Nor is anything lost if a region has
trimmed a service log behind a snapshot.

A partition has one such warning, which sums up all overruns since it was last cleared. The text is
all that is stored, because every release keeps and clears a position's warnings.
"""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from connectors.log import TopicPartition
from schemas.wording import plural
from streams.mirror.model.problems import Cause, Problem
from streams.topics import SERVICE_LOGS

# Streams treats the two subscription topics of a foreign-key join as repartition topics too.
_PURGED: Final = re.compile(
    r"(.+)-(?:repartition|subscription-(?:registration|response)-topic"
    r"|SUBSCRIPTION-(?:REGISTRATION|RESPONSE)-\d+-topic)"
)
_WARNING: Final = re.compile(
    r"the source deleted (\d+) offsets? of \S+ uncopied, in (\d+) "
    r"overruns?: (\d+ to \d+(?:, (?:\.\.\., )?\d+ to \d+)*);"
)
_NAMED_MAX: Final = 4  # gaps in a warning, which is written with every position


class Loss(NamedTuple):
    """What the overruns of a partition have cost.

    Attributes:
        offsets: How many in all. Transaction markers and aborted records count too.
        gaps: The first one, and the latest ones.
    """

    offsets: int = 0
    overruns: int = 0
    gaps: tuple[range, ...] = ()

    def warning(self, tp: TopicPartition) -> Problem:
        """Return the warning that `read_loss` reads."""
        gaps = [f"{gap.start} to {gap.stop - 1}" for gap in self.gaps]
        if self.overruns > len(gaps):
            gaps.insert(1, "...")
        text = (
            f"the source deleted {self.offsets} {plural(self.offsets, 'offset')} of "
            f"{tp[0]}/{tp[1]} uncopied, in {self.overruns} "
            f"{plural(self.overruns, 'overrun')}: {', '.join(gaps)}; "
            "`dwcp mirror resume` clears this warning"
        )
        return Problem(Cause.RECORDS_SKIPPED, text)


def read_loss(warning: Problem) -> Loss | None:
    """Return None for a warning about anything else."""
    match = _WARNING.match(warning.text)
    if warning.cause != Cause.RECORDS_SKIPPED or match is None:
        return None
    bounds = re.findall(r"(\d+) to (\d+)", match[3])
    gaps = (range(int(first), int(last) + 1) for first, last in bounds)
    return Loss(int(match[1]), int(match[2]), (*gaps,))


def with_gap(warnings: tuple[Problem, ...], tp: TopicPartition, gap: range) -> tuple[Problem, ...]:
    """Return a partition's warnings after it has lost these offsets, if there are any."""
    if not gap:
        return warnings
    offsets, overruns, gaps = next(filter(None, map(read_loss, warnings)), Loss())
    named = (*gaps[:1], *(*gaps[1:], gap)[1 - _NAMED_MAX :])
    loss = Loss(offsets + len(gap), overruns + 1, named)
    return (*(other for other in warnings if read_loss(other) is None), loss.warning(tp))


def loss_ahead(warnings: Iterable[Problem], offset: int) -> str:
    """Return the warning about lost offsets, unless a reader at this source offset is past them."""
    for warning in warnings:
        if (loss := read_loss(warning)) and offset < max(gap.stop for gap in loss.gaps):
            return str(warning)
    return ""


def application_ids(topic: str) -> list[str]:
    """Return the Streams applications that may purge a topic; their ids can contain dashes."""
    match = _PURGED.fullmatch(topic)
    stem = match[1] if match else ""
    return [stem[:at] for at in range(1, len(stem)) if stem[at] == "-"]


def is_service_log(topic: str) -> bool:
    """Tell whether a topic holds a service log, or a copy of one."""
    return f".{SERVICE_LOGS}" in f".{topic}"


def may_be_purged(topic: str) -> bool:
    """Tell whether a topic's owner deletes the records that nobody needs any more."""
    return is_service_log(topic) or bool(application_ids(topic))
