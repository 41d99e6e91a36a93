"""Whether a transaction that lacks its marker was committed or aborted. Pure.

A coordinator knows only how the last transaction of an id ended, and forgets that when the id is
taken. The producer epochs say more. When the coordinator aborts a transaction, it uses up the next
epoch. So if a producer was given the next epoch, all transactions before it were committed.

That reasoning fails if a producer aborts its records with EndTxn, which keeps the epoch. Ours do
not, but those before release 0.5.0 did. A coordinator's report of an abort therefore counts more.

An abort proves less than a commit: the hanging records may be those of an earlier, committed
transaction. It counts only if their writer began no transaction before it had seen the markers of
the last one, which its `Purpose` tells.

A second fault can still abort committed records:

- The coordinator fails during a repair, and stays away beyond that transaction's timeout.
- Another node's request for the id is delayed by over 250 ms, and arrives during the repair.
- An unclean election removes a marker that was already seen. A state partition then stops if it
  sees the transaction open and later aborted; otherwise the aborted changes may stay applied.
"""

from collections import OrderedDict
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Final, NamedTuple

from connectors.log import OpenTransaction, Outcome, TopicPartition

EPOCHS_MAX: Final = 8_192  # the least recently used ones are forgotten
_PURPOSE_MS: Final = 100


class Purpose(Enum):
    """What a producer epoch is used for, as the last two digits of its transaction timeout.

    The timeout is the only value that a producer can leave with the coordinator for its successor.
    """

    RECORDS = 99  # each transaction begins after the markers of the last one were seen
    COMMIT_MARKERS = 98  # its transactions are empty, and anybody may commit them
    OTHER = 0  # abort markers, or a writer of a release before 0.6.0

    @classmethod
    def of(cls, timeout_ms: int) -> "Purpose":
        """Return the purpose that a transaction timeout states."""
        return _PURPOSES.get(timeout_ms % _PURPOSE_MS, cls.OTHER)

    @classmethod
    def restoring(cls, outcome: Outcome) -> "Purpose":
        """Return the purpose of an epoch that writes the markers of this outcome."""
        return cls.COMMIT_MARKERS if outcome is Outcome.COMMIT else cls.OTHER

    def timeout_ms(self, wanted_ms: int) -> int:
        """Return a timeout that states this purpose. It rounds down, as brokers have a maximum."""
        wanted_ms = max(wanted_ms, _PURPOSE_MS)
        return wanted_ms - (wanted_ms - self.value) % _PURPOSE_MS


_PURPOSES: Final = {purpose.value: purpose for purpose in Purpose}


class TransactionState(Enum):
    """The state of a transactional id, by the names of DescribeTransactions."""

    EMPTY = "Empty"
    ONGOING = "Ongoing"
    PREPARE_COMMIT = "PrepareCommit"
    PREPARE_ABORT = "PrepareAbort"
    COMPLETE_COMMIT = "CompleteCommit"
    COMPLETE_ABORT = "CompleteAbort"
    OTHER = ""

    @classmethod
    def _missing_(cls, _value: object) -> "TransactionState":
        return cls.OTHER

    @property
    def is_abort(self) -> bool:
        """Whether the coordinator has decided to abort the last transaction."""
        return self in (TransactionState.PREPARE_ABORT, TransactionState.COMPLETE_ABORT)

    @property
    def is_ending(self) -> bool:
        """Whether the coordinator may still write markers by itself."""
        preparing = (TransactionState.PREPARE_ABORT, TransactionState.PREPARE_COMMIT)
        return self in preparing or self is TransactionState.OTHER


class Description(NamedTuple):
    """What a coordinator says of a transactional id."""

    state: TransactionState
    producer_id: int
    epoch: int
    partitions: frozenset[TopicPartition]  # of a transaction that is not complete
    purpose: Purpose
    began_ms: int  # tells the transactions of one epoch apart

    @property
    def is_about_to_restore(self) -> bool:
        """Whether the id was taken to restore a commit marker, which has not begun yet."""
        return self.state is TransactionState.EMPTY and self.purpose is Purpose.COMMIT_MARKERS

    @property
    def is_restoring_commit(self) -> bool:
        """Whether an empty transaction is open, whose abort would lose committed records."""
        return self.state is TransactionState.ONGOING and self.purpose is Purpose.COMMIT_MARKERS


@dataclass
class _Epoch:
    """What is known of one producer epoch.

    Attributes:
        last_outcome: Of its last transaction, by the coordinator; None until that says anything.
        unacknowledged: If this process wrote it: the partitions of a transaction whose commit is
            not acknowledged, each with the end of the records that were committed before.
        may_commit: Its writer may have asked for that commit.
    """

    last_outcome: Outcome | None = None
    unacknowledged: Mapping[TopicPartition, int] | None = None
    may_commit: bool = True


class Outcomes:
    """What one process has learnt of a cluster's producer epochs. It outlives failed writers."""

    def __init__(self) -> None:
        self._epochs = OrderedDict[tuple[int, int], _Epoch]()

    def of(self, transaction: OpenTransaction) -> Outcome:
        """Return the outcome of a transaction that its coordinator has completed."""
        tp, producer_id, epoch, first_offset = transaction
        unacknowledged = self._epoch(producer_id, epoch).unacknowledged
        outcome = self.of_last(producer_id, epoch)
        if unacknowledged is None:
            return outcome
        if tp not in unacknowledged:
            return Outcome.COMMIT  # a writer goes on only after a commit
        if outcome is Outcome.ABORT and first_offset < unacknowledged[tp]:
            return Outcome.UNKNOWN  # one marker would end both committed and aborted records
        return outcome

    def of_last(self, producer_id: int, epoch: int) -> Outcome:
        """Return how the last transaction of a past epoch ended."""
        known = self._epoch(producer_id, epoch)
        if not known.may_commit:
            return Outcome.ABORT
        return known.last_outcome or Outcome.UNKNOWN

    def note_begun(
        self, producer_id: int, epoch: int, committed_ends: Mapping[TopicPartition, int]
    ) -> None:
        """Note that a writer of this process has begun a transaction in these partitions."""
        known = self._epoch(producer_id, epoch)
        known.unacknowledged = committed_ends
        known.may_commit = False

    def note_committing(self, producer_id: int, epoch: int) -> None:
        """Note that this writer is about to send its commit."""
        self._epoch(producer_id, epoch).may_commit = True

    def note_committed(self, producer_id: int, epoch: int) -> None:
        """Note that the coordinator has acknowledged that commit."""
        self._epoch(producer_id, epoch).unacknowledged = {}

    def note_granted(self, producer_id: int, epoch: int) -> None:
        """Note that a producer was given an epoch."""
        self._infer(producer_id, epoch - 1, Outcome.COMMIT)

    def note_description(self, description: Description | None) -> None:
        """Note a coordinator's answer, if it gave one."""
        if description is None:
            return
        state, producer_id, epoch, _, purpose, _ = description
        if state.is_abort:
            self._epoch(producer_id, epoch).last_outcome = Outcome.UNKNOWN
            if purpose is Purpose.RECORDS:
                self._infer(producer_id, epoch - 1, Outcome.ABORT)
        # While a coordinator stores an abort, it reports the next epoch as ongoing.
        elif state not in (TransactionState.ONGOING, TransactionState.OTHER):
            self.note_granted(producer_id, epoch)

    def _infer(self, producer_id: int, epoch: int, outcome: Outcome) -> None:
        known = self._epoch(producer_id, epoch)
        if known.last_outcome is None:
            known.last_outcome = outcome

    def _epoch(self, producer_id: int, epoch: int) -> _Epoch:
        known = self._epochs.pop((producer_id, epoch), None) or _Epoch()
        self._epochs[producer_id, epoch] = known
        if len(self._epochs) > EPOCHS_MAX:
            self._epochs.popitem(last=False)
        return known
