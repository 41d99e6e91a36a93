"""Errors that concern one partition and carry what a caller needs to go on."""

import shlex
from typing import TypeVar

from schemas.errors import LogError, LogUnavailableError, OffsetOutOfRangeError

_E = TypeVar("_E", bound=LogError)


def for_partition(error: _E, tp: tuple[str, int]) -> _E:
    """Give an error the attributes `topic` and `partition`, so that other partitions can go on."""
    vars(error).update(topic=tp[0], partition=tp[1])
    return error


class NoTransactionsError(LogError):
    """A cluster has no transactions, or none that fence safely.

    A mirror rule with `--no-transactions` needs none.
    """

    is_retryable = False

    def __init__(self, cause: str, remedy: str = "") -> None:
        super().__init__(
            f"DWCP cannot use transactions on this Kafka ({cause})" + (remedy and f": {remedy}")
        )
        self.cause = cause


class NoLoginError(LogUnavailableError):
    """A broker has answered, but TLS has then ended the connection, or no token could be had."""

    @property
    def reason(self) -> str:
        """Clients of the HTTP API retry by this name."""
        return "LogUnavailable"


class OpenTransactionError(LogUnavailableError):
    """Committed records lie beyond the last stable offset."""

    def __init__(self, topic: str, partition: int, stable_offset: int) -> None:
        super().__init__(
            f"an open transaction hides {topic}/{partition} from offset {stable_offset} on; if "
            "that lasts, Kafka has lost its marker: run `kafka-transactions.sh find-hanging`"
        )
        self.topic = topic
        self.partition = partition


class UndecidedTransactionError(LogError):
    """Kafka has lost a transaction's marker, and nothing proves whether it was committed."""

    def __init__(self, topic: str, partition: int, offset: int, transactional_id: str) -> None:
        super().__init__(
            f"{topic}/{partition} is stopped at offset {offset}: Kafka has lost a transaction's "
            "marker, and its outcome is unknown. To save its records and go on, run `dwcp topics "
            f"accept --transactional-id {shlex.quote(transactional_id)}`"
        )
        self.topic = topic
        self.partition = partition


class TransactionAbortedError(LogUnavailableError):
    """A shared transaction was not committed, and never will be."""


class NotSharedError(LogUnavailableError):
    """A shared writer has written nothing of an append, but may take later ones."""


class LogDivergedError(OffsetOutOfRangeError):
    """A new leader lacks records that were already read or written (KIP-320).

    Attributes:
        diverged_at: From this offset on, the log no longer holds the records that were seen.
    """

    def __init__(self, topic: str, partition: int, position: int, diverged_at: int) -> None:
        super().__init__(
            f"{topic}/{partition} had reached offset {position}, but its new leader lost the "
            f"records from offset {diverged_at} on (unclean leader election)"
        )
        self.topic = topic
        self.partition = partition
        self.position = position
        self.diverged_at = diverged_at

    @property
    def reason(self) -> str:
        """The name that status reports use, and that stops a partition in every release."""
        return "LogTruncated"


class TopicIdChangedError(LogError):
    """A topic was deleted and created again, so its offsets mean other records."""

    is_retryable = False

    def __init__(self, topic: str, expected_id: str, actual_id: str) -> None:
        super().__init__(
            f"{topic} was deleted and created again: its id was {expected_id} and is {actual_id}"
        )
        self.topic = topic
        self.expected_id = expected_id
        self.actual_id = actual_id

    @property
    def reason(self) -> str:
        """The name that status reports use, and that stops a partition in every release."""
        return "TopicRecreated"


class CorruptBatchError(LogError):
    """The record batch at [offset, next_offset) is damaged."""

    is_retryable = False

    def __init__(self, offset: int, next_offset: int, cause: str = "its CRC is wrong") -> None:
        super().__init__(
            f"the record batch at offsets {offset} to {next_offset - 1} is corrupt: {cause}"
        )
        self.offset = offset
        self.next_offset = next_offset

    def __str__(self) -> str:
        where = "{topic}/{partition}: ".format(**vars(self)) if "topic" in vars(self) else ""
        return where + super().__str__()


class UnreadableBatchError(CorruptBatchError):
    """A batch has to be opened, and its records are too large for that, or malformed."""

    def __init__(self, offset: int, next_offset: int, bytes_max: int) -> None:
        super().__init__(offset, next_offset)
        where = f"the record batch at offsets {offset} to {next_offset - 1}"
        self.args = (f"{where} does not decompress to at most {bytes_max:,} bytes",)

    @property
    def reason(self) -> str:
        """It stops a partition, and is skipped, like a corrupt batch."""
        return "CorruptBatch"


class RecordRefusedError(LogError):
    """A partition refuses one record, and will do so until its topic's settings change.

    Attributes:
        offset: The record's offset in the batch given to the writer, that is, at the source.
    """

    is_retryable = False

    def __init__(
        self, topic: str, partition: int, offset: int, cause: str, *, is_too_large: bool = False
    ) -> None:
        super().__init__(f"{topic}/{partition} refuses the record at offset {offset}: {cause}")
        self.topic = topic
        self.partition = partition
        self.offset = offset
        self.cause = cause
        self.is_too_large = is_too_large
