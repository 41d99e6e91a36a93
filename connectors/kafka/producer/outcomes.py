"""Whether a transaction that lacks its marker was committed or aborted. Pure.

A coordinator knows only how the last transaction of an id ended, and forgets that when the id is
taken. The producer epochs say more. When the coordinator aborts a transaction, it uses up the next
epoch. So if a producer was given the next epoch, the last transaction before it was committed.

That reasoning fails if a producer aborts its records with EndTxn, which keeps the epoch. Ours do
not, but those before release 0.5.0 did. A coordinator's report of an abort therefore counts more.
"""

from collections import OrderedDict
from collections.abc import Collection
from dataclasses import dataclass
from enum import Enum, StrEnum, auto
from typing import Final, NamedTuple

from connectors.log import TopicPartition

EPOCHS_MAX: Final = 8_192  # the least recently used ones are forgotten


class Outcome(StrEnum):
    """How a transaction ended."""

    COMMIT = auto()
    ABORT = auto()
    UNKNOWN = auto()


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


class OpenTransaction(NamedTuple):
    """A producer's records in one partition that no marker follows."""

    tp: TopicPartition
    producer_id: int
    epoch: int
    first_offset: int


@dataclass
class _Epoch:
    """`unacknowledged` has the partitions of the last transaction, if this process wrote it."""

    last_outcome: Outcome = Outcome.UNKNOWN
    unacknowledged: Collection[TopicPartition] | None = None


class Outcomes:
    """What one process has learnt of a cluster's producer epochs. It outlives failed writers."""

    def __init__(self) -> None:
        self._epochs = OrderedDict[tuple[int, int], _Epoch]()

    def of(self, transaction: OpenTransaction) -> Outcome:
        """Return the outcome of a transaction that its coordinator has completed."""
        known = self._epoch(transaction.producer_id, transaction.epoch)
        if known.unacknowledged is not None and transaction.tp not in known.unacknowledged:
            return Outcome.COMMIT  # a writer goes on only after a commit
        return known.last_outcome

    def marker_for(self, transaction: OpenTransaction) -> Outcome:
        """As `of`, but abort what nothing shows to be committed: it may be half a transaction."""
        return Outcome.COMMIT if self.of(transaction) is Outcome.COMMIT else Outcome.ABORT

    def note_unacknowledged(
        self, producer_id: int, epoch: int, partitions: Collection[TopicPartition]
    ) -> None:
        """Note where a writer of this process may have records that are not committed."""
        self._epoch(producer_id, epoch).unacknowledged = partitions

    def note_granted(self, producer_id: int, epoch: int) -> None:
        """Note that a producer was given an epoch."""
        self._infer(producer_id, epoch - 1, Outcome.COMMIT)

    def note_description(self, description: Description | None) -> None:
        """Note a coordinator's answer, if it gave one."""
        if description is None:
            return
        state, producer_id, epoch, _ = description
        if state.is_abort:
            self._epoch(producer_id, epoch).last_outcome = Outcome.ABORT
            self._infer(producer_id, epoch - 1, Outcome.ABORT)
        elif state is not TransactionState.OTHER:
            self._epoch(producer_id, epoch).last_outcome = Outcome.UNKNOWN  # it may go on
            self.note_granted(producer_id, epoch)

    def _infer(self, producer_id: int, epoch: int, outcome: Outcome) -> None:
        known = self._epoch(producer_id, epoch)
        if known.last_outcome is Outcome.UNKNOWN:
            known.last_outcome = outcome

    def _epoch(self, producer_id: int, epoch: int) -> _Epoch:
        known = self._epochs.pop((producer_id, epoch), None) or _Epoch()
        self._epochs[producer_id, epoch] = known
        if len(self._epochs) > EPOCHS_MAX:
            self._epochs.popitem(last=False)
        return known
