"""A broker of the node's own, where the configuration names no Kafka."""

import contextlib
from collections.abc import AsyncIterator

import structlog

from connectors.embedded.host import OPEN_TO_ALL
from connectors.supervisor import running
from dwcp.config.region import RegionConfig

log = structlog.get_logger(__name__)


@contextlib.asynccontextmanager
async def own_broker(config: RegionConfig) -> AsyncIterator[None]:
    """Run a broker, whose death ends the node."""
    from connectors.embedded.broker import KafkaBroker  # noqa: PLC0415 - not with your own Kafka

    async def watch() -> None:
        raise await broker.wait_died()

    broker = KafkaBroker(config.data_dir / "kafka", port=config.kafka.port)
    await broker.start()
    log.warning("kafka.open_to_all_users", text=OPEN_TO_ALL)
    try:
        async with running([watch]):
            yield
    finally:
        await broker.stop()
