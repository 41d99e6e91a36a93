"""The state machine of one mirrored partition at its target. Pure: times are passed in.

====================  ====================  ====================================================
from                  to                    when
====================  ====================  ====================================================
IDLE                  COPYING               `start`: mirror topic and position were checked
IDLE                  FINDING_START         `find_start`: it may not begin at the earliest record
FINDING_START         IDLE                  `begin_at`: the search has ended
COPYING               WAITING_FOR_REGISTRY  `wait_for_registry`: a range cannot be translated
all but STOPPED       IDLE                  `rewind`: its route or rule changed, or the registry
                                            is back; `fail` with a problem that is retried, or
                                            an overrun that it may pass (see `overruns`)
all but STOPPED       STOPPED               `fail` with a problem that an operator must decide
any                   IDLE                  `restart`: `resume`, a new mirror topic, a position
                                            that another node moved, or a rule that lets it pass
====================  ====================  ====================================================

A transition takes a new request id. The source repeats it, as `generation`, in all that it sends,
so what was in flight for an earlier request is dropped. Whoever awaits anything about a partition
compares the id likewise. A search keeps the id until it finds something: no request has changed.
"""

import itertools
from collections import deque
from enum import Enum, auto
from typing import Final

from connectors.log import EpochOffset, PartitionOffsets, TopicPartition, Written
from connectors.record_batch import read_header
from schemas.errors import MalformedMessageError
from streams.mirror.model.problems import BAD_RECORD, Cause, Problem
from streams.mirror.model.seams import Seam
from streams.mirror.positions.overruns import read_loss, with_gap
from streams.mirror.positions.records import Position
from streams.mirror.protocol.messages import SourceReport, Start
from streams.mirror.protocol.units import EARLIEST, LATEST, Range
from streams.mirror.rules.rules import BATCH_BYTES_MAX, OnOverrun
from streams.mirror.topics.topic import MirroredTopic

RETRY_S: Final = (1.0, 2.0, 5.0, 10.0)  # by the number of failures in a row
USUAL_DELAY_MS: Final = 3_000  # `caught_up_ms` is this old even when nothing is wrong
SAVE_MS: Final = 60_000  # least time between commits that only store `caught_up_ms`


class Phase(Enum):
    """See the module's table."""

    IDLE = auto()
    FINDING_START = auto()
    COPYING = auto()
    WAITING_FOR_REGISTRY = auto()
    STOPPED = auto()


class Transitions:
    """Numbers the requests of a task's partitions, and notes whom the source must hear of."""

    def __init__(self) -> None:
        self.unsent: dict[TopicPartition, Partition] = {}
        self._request_ids = itertools.count(1)

    def note(self, partition: "Partition") -> int:
        """Note a transition and return its request id."""
        self.unsent[partition.tp] = partition
        return next(self._request_ids)


class Partition:
    """One partition that this node mirrors.

    Attributes:
        request: What the source was asked for, while it is COPYING.
        decision: Where an operator or `begin_at` wants it to continue, until that is stored.
        problem: What holds it up; kept during a retry, until the retry has worked.
        position: What is stored in `dwcp.mirror`.
        queue: Ranges that wait for a transaction.
        report: The source's last word, which was still true at `source_checked_s`.
        target_checked_s: When the end of the mirror partition was last found intact.
        target_problem: Why the latest such check failed.
        target_bounds: What the last successful one found.
        target_start: Its start offset; `trimmed` warns if the source retains earlier records.
        accounted_to: The mirror partition holds no unnoticed foreign record before this offset...
        unexplained: ...except perhaps in these ranges between our transactions.
        hashes_beyond_position: Of the first records that it held there at the start.
        active_s: When it last had a reason to be `starting`.
    """

    def __init__(
        self, topic: MirroredTopic, number: int, transitions: Transitions, now_s: float
    ) -> None:
        self.topic = topic
        self.number = number
        self.tp: TopicPartition = (topic.name, number)
        self.phase = Phase.IDLE
        self.request: Start | None = None
        self.decision: Start | None = None
        self.problem: Problem | None = None
        self.retry_s = 0.0
        self.position: Position | None = None
        self.queue: deque[Range] = deque()
        self.warnings: tuple[str, ...] = ()
        self.report: SourceReport | None = None
        self.source_checked_s: float | None = None
        self.target_checked_s: float | None = None
        self.target_problem: Problem | None = None
        self.target_bounds: PartitionOffsets | None = None
        self.target_start = 0
        self.trimmed: Problem | None = None
        self.accounted_to = 0
        self.unexplained: deque[range] = deque(maxlen=16)
        self.hashes_beyond_position: frozenset[str] = frozenset()
        self.active_s = now_s
        self.records = self.bytes = self.timed_records = self.latency_sum_ms = 0
        self._transitions = transitions
        self.request_id = transitions.note(self)
        self._next_offset: int | None = None
        self._failures = 0
        self._new_seam: Seam | None = None  # of the decision
        self._lost_from: int | None = None  # the decision passes an overrun that begins here
        self._accepts_any_end = False  # the decision was about what the mirror partition holds
        self._caught_up_ms = 0  # all that the source had at this time is copied
        self._goal: tuple[int, int] | None = None  # a high watermark, and when it was seen

    @property
    def target(self) -> TopicPartition:
        """The partition of the mirror topic."""
        return self.topic.target_name, self.number

    @property
    def valid_position(self) -> Position | None:
        """The stored position, unless it belongs to an earlier mirror topic."""
        is_valid = self.position is not None and self.position.target_id == self.topic.target_id
        return self.position if is_valid else None

    @property
    def target_end(self) -> EpochOffset | None:
        """How far the mirror partition must reach, unless an operator has accepted its end."""
        position = self.valid_position
        is_accepted = self.decision is not None and self._accepts_any_end
        return None if position is None or is_accepted else position.target_end

    @property
    def has_writes(self) -> bool:
        """Whether it has records to write, or news to store with its position."""
        if self.queue:
            return True
        position, tombstone_ms = self.position, self.topic.tombstone_ms
        if position is None or (tombstone_ms is None and self.warnings == position.warnings):
            return False
        if self.phase is not Phase.COPYING or not self.valid_position or self.decision is not None:
            return False
        unsaved_ms = self._caught_up_ms - position.caught_up_ms
        is_time_old = tombstone_ms is not None and unsaved_ms > max(tombstone_ms // 4, SAVE_MS)
        return is_time_old or self.warnings != position.warnings

    @property
    def is_waiting(self) -> bool:
        """Whether it will be started without an operator, now or later."""
        return self.phase not in (Phase.COPYING, Phase.STOPPED)

    def is_due(self, now_s: float) -> bool:
        """Tell whether it should be started."""
        return (
            self.phase is Phase.IDLE and self.retry_s <= now_s and self.topic.accepts(self.number)
        )

    def start(self, target_offset: int, now_s: float, now_ms: int) -> None:
        """Ask for records, given the last stable offset of the mirror partition."""
        assert self.phase is Phase.IDLE, self.phase
        self._enter(Phase.COPYING)
        position, end = self.valid_position, self.target_end
        if self.decision is not None:
            self.request = self.decision
        elif position is not None:
            self.request = Start(position.offset, position.topic_id, position.leader_epoch)
        else:
            self.request, self._caught_up_ms = Start(EARLIEST, self.topic.source.info.topic_id), 0
        offset = self.request.offset
        self._next_offset = None if offset in (EARLIEST, LATEST) else offset
        if self.decision is not None and self._next_offset is not None:
            # Stored at once, because perhaps no record follows.
            self.queue.append(Range(*self.tp, self.request_id, offset, offset, ()))
        self._caught_up_ms = self._caught_up_ms or now_ms
        self.accounted_to = (
            target_offset if end is None else max(self.accounted_to, _after_marker(end))
        )
        self.target_checked_s, self.target_problem = now_s, None

    def find_start(self) -> None:
        """Wait for `begin_at`."""
        assert self.phase is Phase.IDLE, self.phase
        self.phase = Phase.FINDING_START

    def begin_at(self, seam: Seam | None, now_s: float) -> None:
        """Make a seam its first position, whatever the mirror partition holds; None: no seam."""
        if seam is None:
            self.phase = Phase.IDLE
            return
        self.restart(now_s)
        self.decision = Start(seam.source, self.topic.source.info.topic_id)
        self._new_seam, self._accepts_any_end, self._caught_up_ms = seam, True, 0

    def rewind(self) -> None:
        """Drop what is in flight, and continue from the stored position as soon as possible."""
        self._enter(Phase.STOPPED if self.phase is Phase.STOPPED else Phase.IDLE)
        self.retry_s = 0.0

    def reroute(self, now_s: float) -> None:
        """Rewind for another upstream, which gets its own time to answer."""
        self.rewind()
        self.active_s = now_s

    def restart(self, now_s: float) -> None:
        """Forget problems and evidence, and check everything again."""
        self._enter(Phase.IDLE)
        self.problem = self.target_problem = self.decision = self._new_seam = None
        self.report = self.source_checked_s = self.target_checked_s = self._lost_from = None
        self.retry_s, self._failures, self.active_s = 0.0, 0, now_s

    def fail(self, problem: Problem, now_s: float) -> None:
        """Stop copying: for a while, or until an operator decides."""
        if self.phase is Phase.STOPPED:
            return
        if self.request is not None and self._may_pass(problem):
            self._pass_overrun(self.request, problem.resume_offset, now_s)
            return
        if problem.cause == Cause.RETENTION_OVERRUN and self.hashes_beyond_position:
            text = f"{self.topic.target_name} also holds records beyond its stored position"
            problem = problem._replace(text=f"{problem.text}; {text}, so only you can decide")
        self._enter(Phase.STOPPED if problem.needs_decision else Phase.IDLE)
        self.problem = problem
        self.retry_s = now_s + RETRY_S[min(self._failures, len(RETRY_S) - 1)]
        self._failures += 1

    def wait_for_registry(self, problem: Problem, now_s: float) -> None:
        """Fail, and ask for nothing until `rewind`."""
        self.fail(problem, now_s)
        if self.phase is Phase.IDLE:
            self.phase = Phase.WAITING_FOR_REGISTRY

    def retry_at(self, time_s: float) -> None:
        """Replace the back-off that `fail` has chosen, which ends at `retry_s`."""
        self.retry_s = time_s

    def resume(self, at: str, now_s: float) -> None:
        """Carry out `dwcp mirror resume`; without a choice that applies, it only tries again."""
        problem = self.problem if self.phase is Phase.STOPPED else None
        if problem is None and (self._new_seam is not None or self._lost_from is not None):
            self.decision = None  # the seam, or the overrun, is found again
        decision = self.decision if problem is None else self._decide(problem, at)
        self._accepts_any_end = (self.decision is not None and self._accepts_any_end) or (
            problem is not None
            and problem.cause in (Cause.TARGET_TRUNCATED, Cause.UNKNOWN_POSITION)
        )
        if problem is not None and decision is not None and _skips_records(problem, at):
            text = (
                f"`resume --at {at}` passed over records of {self.topic.name}/{self.number} "
                f"after {problem.cause}; `dwcp mirror resume` without --at clears this warning"
            )
            self.warn(Problem(Cause.RECORDS_SKIPPED, text))
        self.restart(now_s)
        self.decision = decision

    def load(self, position: Position | None, now_s: float) -> None:
        """Take the stored position; if it has moved without us, all we planned is outdated."""
        if position == self.position:
            return
        saved = () if self.position is None else self.position.warnings
        # What looked like foreign records may be what has moved the position.
        unsaved = [
            text
            for text in self.warnings
            if text not in saved and not text.startswith(Cause.FOREIGN_RECORDS)
        ]
        before, self.position = self.position, position
        self.restart(now_s)
        self.forget_target()
        self.warnings = (*dict.fromkeys((*self.warnings, *unsaved)),)
        if before is not None and position is not None and _is_rolled_back(before, position):
            text = f"dwcp.mirror lost the position {before.offset} and has {position.offset} again"
            self.fail(Problem(Cause.UNKNOWN_POSITION, text, before.offset), now_s)

    def forget_target(self) -> None:
        """Keep only what the stored position says about the present mirror topic."""
        position = self.valid_position
        self.warnings = () if position is None else position.warnings
        self._caught_up_ms = 0 if position is None else position.caught_up_ms
        self.accounted_to, self.target_start, self.trimmed = 0, 0, None
        self.unexplained.clear()

    def warn(self, problem: Problem) -> None:
        """Keep a warning, one of each cause, until an operator clears it."""
        others = (warning for warning in self.warnings if read_loss(warning) is None)
        if not any(warning.startswith(f"{problem.cause}:") for warning in others):
            self.warnings += (str(problem),)

    def receive(self, part: Range, now_ms: int) -> bool:
        """Check a range from the source; returns False if it answers an earlier request.

        Raises:
            MalformedMessageError: It does not continue the last one.
        """
        if part.generation != self.request_id or self.phase is not Phase.COPYING:
            return False
        if self._next_offset not in (None, part.from_offset):
            raise MalformedMessageError(
                f"{part.topic}/{part.partition}: {self._next_offset} is wanted, and the range "
                f"begins at {part.from_offset}"
            )
        if self._lost_from is not None and part.from_offset <= self._lost_from:
            self.restart(self.active_s)  # the log has gone back: the stored position finds out why
            return False
        self._next_offset = part.to_offset
        self._check_tombstones(part, now_ms)
        return True

    def note_report(self, report: SourceReport, heard_s: float, heard_ms: int) -> None:
        """Take what the source says about the current request."""
        if self.phase is Phase.STOPPED and self.problem and self._may_pass(self.problem):
            self.restart(heard_s)  # it asks again, because more may have happened since
            return
        self.report, self.source_checked_s = report, heard_s
        position = self.valid_position
        if self.phase is not Phase.COPYING or position is None or report.problem or self.decision:
            return
        end = report.last_stable_offset
        if end is None:
            end = position.offset + report.records
        if position.offset >= end and (self.problem or self._failures) and not self.has_writes:
            self.problem, self._failures = None, 0
        if position.offset >= end:
            self._caught_up_ms, self._goal = heard_ms, None
        elif self._goal is None or position.offset >= self._goal[0]:
            if self._goal is not None:
                self._caught_up_ms = self._goal[1]
            self._goal = (end, heard_ms)

    def next_write(self, bytes_max: int) -> tuple[Range, Position]:
        """Join the first queued ranges into one; returns it and the position that it reaches."""
        assert self.request is not None, "it has writes"
        if not self.queue:
            assert self.position is not None, "only its position is stored again"
            offset, epoch = self.position.offset, self.position.leader_epoch
            self.queue.append(
                Range(*self.tp, self.request_id, offset, offset, (), leader_epoch=epoch)
            )
        parts = [self.queue.popleft()]
        room = bytes_max - parts[0].size_bytes
        while (
            self.queue
            and self._new_seam is None  # stored alone, so that the offset map begins with it
            and not parts[-1].too_large_bytes
            and (room := room - self.queue[0].size_bytes) >= 0
        ):
            parts.append(self.queue.popleft())
        batches = [batch for part in parts for batch in part.batches]
        joined = parts[-1]._replace(from_offset=parts[0].from_offset, batches=batches)
        self.queue.appendleft(joined)
        return joined, Position(
            joined.to_offset,
            self.request.topic_id,
            self.topic.target_id,
            leader_epoch=joined.leader_epoch,
            target_end=self.target_end,
            caught_up_ms=self._caught_up_ms,
            warnings=self._warnings_after(joined),
            seam=self._new_seam or self._stored_seam(self.request),
        )

    def note_commit(
        self, part: Range, written: Written, position: Position, now_s: float, now_ms: int
    ) -> None:
        """Take the outcome of `next_write`."""
        for header in map(read_header, written.batches):
            self.records += header.record_count
            if header.last_time_ms >= 0:  # a batch's latest timestamp stands for all its records
                self.timed_records += header.record_count
                self.latency_sum_ms += header.record_count * max(0, now_ms - header.last_time_ms)
        self.bytes += sum(map(len, written.batches))
        if part.generation != self.request_id:
            self.load(position, now_s)
            return
        self.warnings, self._lost_from = self._warnings_after(part), None
        self.position, self.decision, self._new_seam = position, None, None
        self.problem, self._failures = None, 0
        self.queue.popleft()
        if written.end is not None and written.offsets:
            self._account_for(written, written.end)
            self.hashes_beyond_position = frozenset()
            self.target_checked_s = now_s
        if (refused := written.refused) is not None:
            cause = Cause.RECORD_TOO_LARGE if refused.is_too_large else Cause.RECORD_REFUSED
            self.fail(Problem(cause, str(refused), refused.offset + 1), now_s)
        elif written.rest:
            self.queue.appendleft(part._replace(from_offset=position.offset, batches=written.rest))
        elif part.too_large_bytes:
            text = (
                f"{part.topic}/{part.partition}: the record at offset {part.to_offset} has "
                f"{part.too_large_bytes:,} bytes, more than a link carries ({BATCH_BYTES_MAX:,})"
            )
            self.fail(Problem(Cause.RECORD_TOO_LARGE, text, part.to_offset + 1), now_s)

    def _may_pass(self, problem: Problem) -> bool:
        """A surplus may be the very records that follow the gap, copied before."""
        if problem.cause != Cause.RETENTION_OVERRUN or self.hashes_beyond_position:
            return False
        return problem.resume_offset is not None or self.topic.rule.on_overrun == OnOverrun.CONTINUE

    def _pass_overrun(self, request: Start, purged_to: int | None, now_s: float) -> None:
        """Go on in the same topic. A seam or a choice that is not stored yet stays part of it."""
        position = self.valid_position
        wanted = request.offset if self.decision or position is None else position.offset
        if purged_to is None and self._lost_from is None and wanted not in (EARLIEST, LATEST):
            self._lost_from = wanted
        self._accepts_any_end &= self.decision is not None
        if wanted not in (EARLIEST, LATEST):
            self.decision = Start(EARLIEST if purged_to is None else purged_to, request.topic_id)
        self._enter(Phase.IDLE)
        self.problem, self.retry_s, self.active_s = None, 0.0, now_s

    def _warnings_after(self, part: Range) -> tuple[str, ...]:
        """A gap is counted with the position that passes it, and so exactly once."""
        if self._lost_from is None:
            return self.warnings
        return with_gap(self.warnings, self.tp, range(self._lost_from, part.from_offset))

    def _stored_seam(self, request: Start) -> Seam | None:
        """Keep the seam unless a decision goes back before it, or to another topic."""
        position = self.valid_position
        if position is None or position.seam is None or position.topic_id != request.topic_id:
            return None
        return position.seam if self.queue[0].from_offset >= position.seam.source else None

    def _enter(self, phase: Phase) -> None:
        self.phase, self.request, self._goal = phase, None, None
        self.queue.clear()
        self.request_id = self._transitions.note(self)

    def _decide(self, problem: Problem, at: str) -> Start | None:
        topic_id = self.topic.source.info.topic_id
        if at == "latest":
            return Start(LATEST, topic_id)
        refills = at == "earliest" and problem.cause == Cause.TARGET_TRUNCATED
        if (at == "next" or refills) and problem.resume_offset is not None:
            position = self.valid_position
            return Start(problem.resume_offset, topic_id if position is None else position.topic_id)
        if at == "earliest" and problem.cause not in BAD_RECORD:
            return Start(EARLIEST, topic_id)
        return None

    def _account_for(self, written: Written, end: EpochOffset) -> None:
        for batch, offset in zip(written.batches, written.offsets, strict=True):
            if offset > self.accounted_to:
                self.unexplained.append(range(self.accounted_to, offset))
            self.accounted_to = offset + read_header(batch).record_count
        self.accounted_to = _after_marker(end)

    def _check_tombstones(self, part: Range, now_ms: int) -> None:
        """Warn if the source may have cleaned away a tombstone before we could read it."""
        tombstone_ms, behind_ms = self.topic.tombstone_ms, now_ms - self._caught_up_ms
        if tombstone_ms is None or behind_ms <= max(tombstone_ms, USUAL_DELAY_MS):
            return
        record_count = sum(read_header(batch).record_count for batch in part.batches)
        if record_count < part.to_offset - part.from_offset:
            text = (
                f"{part.topic} was behind for longer than its delete.retention.ms "
                f"({tombstone_ms}), so deletes may be missing; "
                f"delete {self.topic.target_name} to have it copied again"
            )
            self.warn(Problem(Cause.DELETES_MAY_BE_MISSING, text))


def _skips_records(problem: Problem, at: str) -> bool:
    # `latest` without a position takes over from another replicator, which has copied the rest.
    is_takeover = problem.cause == Cause.UNKNOWN_POSITION
    return problem.cause in BAD_RECORD or (at == "latest" and not is_takeover)


def _is_rolled_back(before: Position, now: Position) -> bool:
    """No writer moves the target's end back, except under the new leader that truncated it."""
    old, new = before.target_end, now.target_end
    if old is None or new is None or before.ids != now.ids:
        return False
    return new.offset < old.offset and new.leader_epoch <= old.leader_epoch


def _after_marker(end: EpochOffset) -> int:
    """Return the offset after the commit marker that follows a transaction's last record."""
    return end.offset + 1
