"""The replication factor of DWCP's topics where none is configured.

The brokers that are up do not tell it, because one of three may be restarting. The cluster's
transaction log does: its operator has chosen that factor for the whole cluster.
"""

import asyncio
import contextlib
from collections.abc import Sequence
from typing import Final

import structlog
from aiokafka import errors
from aiokafka.admin.config_resource import ConfigResourceType

from connectors.kafka.admin.topics import COPIES
from connectors.kafka.cluster import Cluster
from connectors.kafka.protocol.requests import DescribeConfigs
from schemas.errors import ConfigError
from schemas.wording import duration

log = structlog.get_logger(__name__)

BROKERS_WAIT_S: Final = 300.0
_LOOK_S: Final = 5.0
_TRANSACTION_LOG: Final = "__transaction_state"
_ITS_FACTOR: Final = "transaction.state.log.replication.factor"


async def usual_replication_factor(cluster: Cluster, topic: str) -> int:
    """Return a topic's factor. If it is missing, return that for a first start, at most three."""
    metadata = (await cluster.refresh([topic]))[topic]
    if not metadata.error_code:
        return metadata.replication_factor
    if len(cluster.brokers) >= COPIES:
        return COPIES
    return min(COPIES, max(len(cluster.brokers), await _transaction_log_factor(cluster)))


async def await_brokers(cluster: Cluster, topic: str) -> None:
    """Return once enough brokers are up to create a topic with its usual factor.

    Raises:
        ConfigError: They are not after `BROKERS_WAIT_S`.
    """
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + BROKERS_WAIT_S
    while True:
        factor, count = await usual_replication_factor(cluster, topic), len(cluster.brokers)
        if factor <= count:
            return
        cause = f"only {count} of the {factor} brokers that Kafka's transaction log needs are up"
        remedy = "start the others, or set state.replication_factor"
        if loop.time() >= deadline_s:
            text = f"{cause} after {duration(BROKERS_WAIT_S)}: {remedy}"
            raise ConfigError("state.replication_factor", None, text)
        log.warning("kafka.brokers_awaited", text=f"{cause}, so the first start waits: {remedy}")
        await asyncio.sleep(_LOOK_S)


async def broker_numbers(cluster: Cluster, names: Sequence[str]) -> dict[str, int]:
    """Return those of some numeric settings that one broker tells; it tells nobody else's."""
    broker_id, address = min(cluster.brokers.items())
    resources = [(ConfigResourceType.BROKER, str(broker_id), names)]
    entries = []
    with contextlib.suppress(errors.UnsupportedVersionError):
        request = DescribeConfigs(resources=resources, with_synonyms=False)
        *_, entries = (await cluster.ask(address, request)).resources[0]
    return {
        name: int(value)
        for name, value, *_ in entries
        if name in names and (value or "").isdecimal()
    }


async def _transaction_log_factor(cluster: Cluster) -> int:
    """Return 0 if ACLs hide it. Kafka creates that topic only for the first transaction."""
    metadata = (await cluster.refresh([_TRANSACTION_LOG]))[_TRANSACTION_LOG]
    if not metadata.error_code:
        return metadata.replication_factor
    return (await broker_numbers(cluster, [_ITS_FACTOR])).get(_ITS_FACTOR, 0)
