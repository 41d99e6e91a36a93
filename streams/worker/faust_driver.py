"""A node's Faust driver: an assignor of ours, prompt delivery, and proof of group membership.

The private attributes below are those of aiokafka and faust-streaming. Both are pinned, and
`tests/unit/test_private_names.py` fails when one moves.
"""

import asyncio
from types import SimpleNamespace
from typing import Any, Final

from aiokafka import errors
from aiokafka.protocol.group import HeartbeatRequest
from faust.transport.drivers.aiokafka import AIOKafkaConsumerThread

from connectors.kafka import faust_consumer, faust_transport
from connectors.kafka.clients import FETCH_WAIT_MS, using
from connectors.kafka.protocol.error_codes import broker_error, explain
from schemas.errors import LogUnavailableError
from streams.topics import APPLIED
from streams.worker.batch_delivery import BatchConsumer

QUEUED_MAX: Final = 64  # events that wait for an agent; more come at Faust's own pace
DELIVERIES_MAX: Final = 8  # of a state topic, up to 1 MiB each; then nothing is fetched
POLL_S: Final = 0.002
CONFIRM_S: Final = 5.0  # for the group coordinator's answer


class _Thread(faust_consumer.ConsumerThread):
    _create_batch_consumer = using(
        AIOKafkaConsumerThread._create_worker_consumer,  # noqa: SLF001 - see above
        aiokafka=SimpleNamespace(AIOKafkaConsumer=BatchConsumer),
    )

    def _create_worker_consumer(self, transport: Any) -> Any:
        consumer = self._create_batch_consumer(transport)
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


class _Consumer(faust_consumer.Consumer):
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

    async def fetch(self, timeout_s: float) -> faust_consumer.Fetched:
        """Bound the memory: Faust's own limit counts events, whatever their size."""
        queues = [topic.queue for topic in self.app.topics if set(APPLIED) & set(topic.topics)]
        while self.flow_active and not self.should_stop:
            if all(queue.qsize() < DELIVERIES_MAX for queue in queues):
                break
            await asyncio.sleep(POLL_S)
        return await super().fetch(timeout_s)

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

    Attributes:
        assignor: Shares partitions out; set it before the app starts.
    """

    Consumer = _Consumer
    assignor: Any = None

    def __init__(self, url: Any, app: Any, **options: Any) -> None:
        super().__init__(url, app, **options)
        # Faust's folders are for tables, which we do not use; a container may be read-only.
        app._create_directories = lambda: None  # noqa: SLF001 - see above
