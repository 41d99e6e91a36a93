"""A node's Faust driver: an assignor of ours, prompt delivery, and proof of group membership.

The private attributes below are those of aiokafka and faust-streaming. Both are pinned, and
`tests/unit/test_private_names.py` fails when one moves.
"""

import asyncio
from collections.abc import Iterator
from typing import Any, Final

from aiokafka import ConsumerRecord, errors
from aiokafka.consumer.fetcher import PartitionRecords
from aiokafka.protocol.group import HeartbeatRequest

from connectors.kafka import faust_transport
from connectors.kafka.clients import FETCH_WAIT_MS
from connectors.kafka.error_codes import broker_error, explain
from schemas.errors import LogUnavailableError
from streams.topics import FOLDED, UNREADABLE

QUEUED_MAX: Final = 64  # events that wait for an agent; more come at Faust's own pace
CONFIRM_S: Final = 5.0  # for the group coordinator's answer

_unpack_records: Final = PartitionRecords._unpack_records  # noqa: SLF001 - see above


def _unpack_or_mark(self: PartitionRecords) -> Iterator[ConsumerRecord]:
    """Deliver a stand-in for a damaged record: Faust would end the node, at every start."""
    try:
        yield from _unpack_records(self)
    except errors.CorruptRecordException:
        if self._tp.topic not in FOLDED:
            raise
        offset = self.next_fetch_offset
        self.next_fetch_offset += 1
        yield ConsumerRecord(*self._tp, offset, 0, 0, b"", b"", None, 0, 0, UNREADABLE)


class _Thread(faust_transport.ConsumerThread):
    def _create_worker_consumer(self, transport: Any) -> Any:
        consumer = super()._create_worker_consumer(transport)
        consumer._fetch_max_wait_ms = FETCH_WAIT_MS  # noqa: SLF001 - see above
        consumer._partition_assignment_strategy = [transport.assignor]  # noqa: SLF001
        return consumer

    async def doubt_membership(self) -> str:
        """Send a heartbeat; return why our last assignment may be outdated, or nothing."""
        coordinator = self._ensure_consumer()._coordinator  # noqa: SLF001 - see above
        # Set from the revocation until the app has been told its next assignment. A heartbeat in
        # that time may succeed, but for a generation that the app does not know yet.
        if coordinator._performed_join_prepare:  # noqa: SLF001
            return "the node is joining the group"
        request = HeartbeatRequest(
            coordinator.group_id, coordinator.generation, coordinator.member_id
        )
        try:
            code = (await coordinator._send_req(request)).error_code  # noqa: SLF001
        except errors.KafkaError as error:
            return f"the group coordinator cannot be reached: {explain(error)}"
        return f"the group coordinator answers {explain(broker_error(code))}" if code else ""


class _Consumer(faust_transport.Consumer):
    Thread = _Thread

    async def confirm_membership(self) -> None:
        """See `streams.ownership.assignment.Confirm`."""
        thread = self._thread
        if thread.should_stop:
            raise LogUnavailableError("the node is leaving the group")
        # Not by `call_thread`: its two workers also fetch and commit.
        answer = asyncio.wrap_future(
            asyncio.run_coroutine_threadsafe(thread.doubt_membership(), thread.thread_loop)
        )
        await asyncio.wait([answer], timeout=CONFIRM_S)  # aiokafka ends a late request itself
        if not answer.done() or answer.cancelled():
            raise LogUnavailableError(f"the group coordinator did not answer in {CONFIRM_S:g} s")
        if doubt := answer.result():
            raise LogUnavailableError(doubt)

    async def wait_first(self, *waits: Any, timeout: Any = None) -> Any:
        """Deliver a record at once if that cannot block.

        Faust races each delivery against a rebalance: four tasks and three turns of the event loop
        for a record, so a busy node would need minutes for a few thousand.
        """
        match waits:
            case (delivery, suspension) if self._has_room():
                suspension.close()
                return await delivery
        return await super().wait_first(*waits, timeout=timeout)

    def _has_room(self) -> bool:
        topics = self.app.topics
        return (
            self.app.flow_control.is_active()
            and not topics._tp_to_callback_lock.locked()  # noqa: SLF001 - see above
            and all(topic.queue.qsize() < QUEUED_MAX for topic in topics)
        )


class PromptTransport(faust_transport.Transport):
    """Faust's transport whose consumer hears of new, committed records at once.

    Building one patches aiokafka for the whole process, to pass damaged state records on.

    Attributes:
        assignor: Shares partitions out; set it before the app starts.
    """

    Consumer = _Consumer
    assignor: Any = None

    def __init__(self, url: Any, app: Any, **options: Any) -> None:
        super().__init__(url, app, **options)
        PartitionRecords._unpack_records = _unpack_or_mark  # noqa: SLF001 - see above
        # Faust's folders are for tables, which we do not use; a container may be read-only.
        app._create_directories = lambda: None  # noqa: SLF001 - see above
