"""Appends to a log's topic only if no other record has come in between.

Readers let a later term overwrite, and no field of a record can forbid that. The record is written
in a transaction instead, which commits only if the record is the first from the offset on where its
writer had stopped reading.

A node that cannot use transactions appends without this check. Two such nodes can both succeed.
"""

import contextlib
from collections.abc import AsyncIterator, Sequence

from connectors.batches.record_batch import build_batch
from connectors.errors import NoTransactionsError
from connectors.log import Append, AtomicWriter, NewRecord, Written
from schemas.access_errors import KafkaAccessError
from schemas.errors import LogError, LogUnavailableError, OutcomeUnknownError, WriterFencedError
from streams.security.kafka_access import group_of
from streams.service_logs.io.stored_log import StoredLog


class OvertakenError(LogUnavailableError):
    """Another writer interfered. The transaction is decided, so read the topic and try again."""


class EndWriter:
    """Makes one conditional append."""

    def __init__(self, writer: AtomicWriter, topic: str) -> None:
        self._writer = writer
        self._topic = topic

    async def append_at(self, offset: int, records: Sequence[NewRecord]) -> list[int]:
        """Store records as the first from an offset on, or raise OvertakenError or LogError."""

        def check_before_commit(results: list[Written]) -> list[list[NewRecord]]:
            (written,) = results
            if written.refused is not None:
                raise written.refused
            if written.is_overtaken or written.rest:
                raise OvertakenError(f"another write to {self._topic} came in between: try again")
            return [[]]

        batches = [build_batch([record]) for record in records]
        append = Append(self._topic, 0, batches=batches, expected_end=offset)
        (written,) = await self._writer.append_some([append], [append[:2]], check_before_commit)
        return [*range(written.offsets[0], written.offsets[0] + len(records))]


@contextlib.asynccontextmanager
async def end_writer(stored: StoredLog) -> AsyncIterator[EndWriter | None]:
    """Yield the writer of an origin's topic; None if this node cannot use transactions."""
    name = f"{group_of(stored.origin)}-log-{stored.name}"
    try:
        writer = await stored.log.open_writer_of(name, [(stored.topic, 0)])
    except (NoTransactionsError, KafkaAccessError):  # ACLs may name only the earlier ids
        writer = None
    if writer is None:
        yield None
        return
    try:
        yield EndWriter(writer, stored.topic)
    except WriterFencedError as error:  # the rival has ended the transaction
        raise OvertakenError(str(error)) from error
    except LogError as error:
        try:  # aborts now what would block readers until it expires
            await (await stored.log.open_writer(name)).close()
        except LogError:
            raise error from None
        if isinstance(error, OutcomeUnknownError):  # also how Kafka can report a fence
            raise OvertakenError(str(error)) from error
        raise
    finally:
        await writer.close()
