"""Where a partition continues when that is not at its stored position. Pure."""

from typing import NamedTuple

from connectors.log import EpochOffset, TopicPartition
from connectors.topic_ids import NO_TOPIC_ID
from streams.mirror.model.problems import BAD_RECORD, Cause, Problem
from streams.mirror.model.seams import Seam
from streams.mirror.protocol.units import EARLIEST, LATEST


class Decision(NamedTuple):
    """Made by an operator, a search or a rule; it holds until a position is stored with it.

    Attributes:
        offset: In the source topic with `topic_id`; may be `EARLIEST` or `LATEST`.
        accepts_any_end: It was about what the mirror partition holds.
        seam: To be stored with the position.
        lost_from: It passes an overrun that begins here.
        target_end: It passes records that were copied without a position, and end here.
        is_new_topic: The source topic may have been replaced, even if no id shows that.
    """

    offset: int
    topic_id: str
    accepts_any_end: bool = False
    seam: Seam | None = None
    lost_from: int | None = None
    target_end: EpochOffset | None = None
    is_new_topic: bool = False

    def past_overrun(self, purged_to: int | None) -> "Decision":
        """Go on in the same topic. A seam or a choice that is not stored yet stays part of it."""
        if purged_to is not None:
            return self._replace(offset=purged_to)
        lost_from = self.offset if self.lost_from is None else self.lost_from
        return self._replace(offset=EARLIEST, lost_from=lost_from)


def decide(
    problem: Problem, at: str, present_id: str, stored_id: str, earlier: Decision | None
) -> Decision | None:
    """Return what `resume --at` means after a stop, if anything, given the source topic's ids."""
    is_about_target = problem.cause in (Cause.TARGET_TRUNCATED, Cause.UNKNOWN_POSITION)
    accepts_any_end = is_about_target or (earlier is not None and earlier.accepts_any_end)
    # Without an id, a new topic that is still shorter than the old one looks truncated.
    is_new_topic = (
        problem.cause == Cause.TOPIC_RECREATED
        or (problem.cause == Cause.LOG_TRUNCATED and stored_id == NO_TOPIC_ID)
        or present_id != stored_id
        or (earlier is not None and earlier.is_new_topic)
    )
    if at == "latest":
        return Decision(LATEST, present_id, accepts_any_end, is_new_topic=is_new_topic)
    refills = at == "earliest" and problem.cause == Cause.TARGET_TRUNCATED
    if (at == "next" or refills) and problem.resume_offset is not None:
        return Decision(problem.resume_offset, stored_id, accepts_any_end)
    if at == "earliest" and problem.cause not in BAD_RECORD:
        return Decision(EARLIEST, present_id, accepts_any_end, is_new_topic=is_new_topic)
    return None


def skip_warning(tp: TopicPartition, problem: Problem, at: str) -> Problem | None:
    """Return a warning if what `decide` has returned leaves records out."""
    # `latest` without a position takes over from another replicator, which has copied the rest.
    is_takeover = problem.cause == Cause.UNKNOWN_POSITION
    if problem.cause not in BAD_RECORD and (at != "latest" or is_takeover):
        return None
    text = (
        f"`resume --at {at}` passed over records of {tp[0]}/{tp[1]} after {problem.cause}; "
        "`dwcp mirror resume` without --at clears this warning"
    )
    return Problem(Cause.RECORDS_SKIPPED, text)
