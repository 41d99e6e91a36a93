"""Life and death of aiokafka's producers; what is private there is touched here only."""

import asyncio
from collections.abc import Mapping
from typing import Any, Final

from aiokafka import errors

from connectors.kafka.clients import Producer
from connectors.kafka.connections import IDLE_MS
from connectors.kafka.errors import mapped
from connectors.kafka.producer.batches import BATCH_BYTES

STOP_S: Final = 2.0
DEFAULT_COMPRESSION: Final = "zstd"
_CODECS: Final = (None, "gzip", "snappy", "lz4", "zstd")  # by their id in a record batch


def codec_id_of(client: Mapping[str, Any]) -> int:
    """Return the codec of the batches that a client builds, as their attributes name it."""
    return _CODECS.index(client.get("compression_type", DEFAULT_COMPRESSION))


async def start_producer(client: Mapping[str, Any]) -> Producer:
    """Start an idempotent producer; raises aiokafka's errors and `TimeoutError`."""
    settings = {
        "compression_type": DEFAULT_COMPRESSION,
        "connections_max_idle_ms": IDLE_MS,
        **client,
    }
    settings.pop("client_rack", None)  # only consumers have one
    producer: Producer = Producer(
        **settings,
        acks="all",
        enable_idempotence=True,
        max_batch_size=BATCH_BYTES,
    )
    try:
        # aiokafka asks for a producer id for ever.
        async with asyncio.timeout(2 * client["request_timeout_ms"] / 1_000):
            await producer.start()
    except BaseException:
        await producer.stop()
        raise
    return producer


async def stop_producer(producer: Producer) -> None:
    """Let a producer finish what it has, for `STOP_S`; what is left then fails and is not sent."""
    await asyncio.wait({asyncio.ensure_future(producer.flush())}, timeout=STOP_S)
    sending = producer._sender.sender_task  # noqa: SLF001 - its own stop() would flush for ever
    sending.cancel()
    await asyncio.wait({sending})
    _give_up(producer)
    try:
        with mapped("stop the producer"):
            await producer.stop()
    finally:
        _end_waiting(producer)


def _give_up(producer: Producer) -> None:
    """Fail all that a producer still holds, after its sender has ended."""
    accumulator = producer._message_accumulator  # noqa: SLF001 - there is no public way
    queues = [*accumulator._batches.values(), accumulator._pending_batches]  # noqa: SLF001
    held = [batch for queue in queues for batch in queue]
    accumulator.fail_all(errors.ProducerClosed())
    # A batch that waits for a retry is not in this set, yet its callback removes it from there.
    accumulator._pending_batches.update(held)  # noqa: SLF001
    for batch in held:  # seen; who still wants to know was told, and asyncio need not complain
        batch.future.exception()
        batch._drain_waiter.exception()  # noqa: SLF001


def _end_waiting(producer: Producer) -> None:
    """Fail those who wait for a topic that the broker does not name just now.

    The client asks on and on, and nobody answers any more: they would wait for ever.
    """
    client = producer.client

    def force_metadata_update() -> None:
        raise errors.ProducerClosed

    client.force_metadata_update = force_metadata_update
    waiting = client._md_update_fut  # noqa: SLF001 - there is no public way
    if waiting is not None and not waiting.done():
        waiting.set_exception(errors.ProducerClosed())
        waiting.exception()  # seen: perhaps nobody waits
