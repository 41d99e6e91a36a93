"""What the errors in a producer's responses mean. Pure."""

from collections.abc import Sequence
from typing import Any, Final

from aiokafka import errors

from connectors.errors import for_partition
from connectors.kafka.errors import is_record_refusal, is_transient, log_error
from connectors.kafka.protocol.error_codes import broker_error, explain
from connectors.log import TopicPartition
from schemas.errors import LogUnavailableError

_OUT_OF_ORDER: Final = errors.OutOfOrderSequenceNumber.errno
_FENCED: Final = frozenset({"INVALID_PRODUCER_EPOCH", "PRODUCER_FENCED"})

ProduceRow = tuple[Any, ...]
"""A partition's entry in a Produce response, from its error code on."""

Refusal = tuple[Exception, int | None]
"""Why Kafka does not take a batch, and the index of the record if it names one."""


def _producer_error(code: int, detail: str | None = None) -> Exception:
    error = broker_error(code, detail)
    failure: Exception = errors.ProducerFenced() if error.message in _FENCED else error
    return failure


def raise_for_producer(code: int) -> None:
    """Raise the error of a code; `ProducerFenced` for each that means it."""
    if code:
        raise _producer_error(code)


def judge_failure(
    tp: TopicPartition, rows: Sequence[ProduceRow | None], failed: int, *, is_repeat: bool
) -> Refusal | None:
    """Judge the first of a partition's batches that failed; None if it is to be sent again."""
    if (row := rows[failed]) is None or (failed and row[0] == _OUT_OF_ORDER):
        return None  # it may have overtaken the one before it
    code, _, _, _, record_errors, message = row
    index, detail = record_errors[0] if record_errors else (None, None)
    error = _producer_error(code, detail or message)
    if is_record_refusal(error):
        if is_repeat or not all(map(_is_unwritten, rows[failed + 1 :])):
            raise _doubtful_refusal(tp, error)
        return error, index
    if not is_transient(error):
        raise partition_error(tp, error)
    return None


def _is_unwritten(row: ProduceRow | None) -> bool:
    if row is None or not row[0]:
        return False
    return row[0] == _OUT_OF_ORDER or is_record_refusal(_producer_error(row[0]))


def _doubtful_refusal(tp: TopicPartition, error: Exception) -> LogUnavailableError:
    """Fail the transaction, because it may hold the refused batch or a later one.

    The next transaction settles that. A broker validates a batch before it looks for a duplicate,
    and the topic's settings or the clock may have changed since the first attempt. Even NOT_LEADER
    can follow an append.
    """
    text = f"write to {tp[0]}/{tp[1]}: a retried Produce request was refused: {explain(error)}"
    return for_partition(LogUnavailableError(text), tp)


def partition_error(tp: TopicPartition, error: Exception) -> Exception:
    """Return our error about a partition, unless it concerns the whole producer."""
    of_producer = (
        errors.ProducerFenced,
        errors.InvalidTxnState,
        errors.InvalidProducerIdMapping,
        errors.TransactionalIdAuthorizationFailed,
    )
    if type(error) in of_producer:
        return error
    return for_partition(log_error(f"write to {tp[0]}/{tp[1]}", error), tp)
