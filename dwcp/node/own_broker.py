"""A broker of the node's own, where the configuration names no Kafka."""

import contextlib
from collections.abc import AsyncIterator

from connectors.supervisor import running
from dwcp.config.region import RegionConfig


@contextlib.asynccontextmanager
async def own_broker(config: RegionConfig) -> AsyncIterator[None]:
    """Run a broker, whose death ends the node."""
    from connectors.embedded.broker import KafkaBroker  # noqa: PLC0415 - not with your own Kafka

    async def watch() -> None:
        raise await broker.wait_died()

    broker = KafkaBroker(config.data_dir / "kafka", port=config.kafka.port)
    await broker.start()
    try:
        async with running([watch]):
            yield
    finally:
        await broker.stop()
