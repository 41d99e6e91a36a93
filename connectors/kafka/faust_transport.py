"""Faust's Kafka driver on the clients of `connectors.kafka.clients`, reading committed records.

Faust reads aborted records too, unless it runs transactions of its own. Nodes write state, merged
state and mirror topics in transactions, and abort some.
"""

import asyncio
from functools import partial
from types import SimpleNamespace
from typing import Any, Final

from aiokafka import errors
from aiokafka.consumer.fetcher import PartitionRecords
from aiokafka.record.control_record import ABORT_MARKER, ControlRecord
from faust.transport.drivers import aiokafka as driver

from connectors.cluster_identity import IDENTITY, ClusterIdentity
from connectors.kafka import clients
from connectors.kafka.faust_consumer import Consumer
from connectors.kafka.log import REQUEST_TIMEOUT_MS
from connectors.kafka.overrides import using
from connectors.kafka.protocol.error_codes import CORRECTED

_CLIENTS: Final = SimpleNamespace(AIOKafkaProducer=clients.Producer)


def _is_abort_marker(_records: PartitionRecords, batch: Any) -> bool:
    """Compaction can leave a control batch without its record, on which aiokafka raises."""
    marker = next(batch, None)
    return marker is not None and bool(ControlRecord.parse(marker.key) == ABORT_MARKER)


def _copy_outcome(original: asyncio.Future[Any], sent: asyncio.Future[Any]) -> None:
    if original.done() or sent.cancelled():
        return
    if error := sent.exception():
        original.set_exception(error)
    else:
        original.set_result(sent.result())


class _ThreadedProducer(driver.ThreadedProducer):  # type: ignore[misc] # faust is untyped
    _new_producer = using(driver.ThreadedProducer._new_producer, aiokafka=_CLIENTS)  # noqa: SLF001

    async def publish_message(self, fut_other: Any, wait: bool = False) -> Any:  # noqa: FBT001, FBT002
        """Faust sends a copy of the message, and never resolves the one that its caller awaits."""
        try:
            sent = await super().publish_message(fut_other, wait)
        except errors.KafkaError as error:  # it would end the task that sends all later messages
            sent = asyncio.get_running_loop().create_future()
            sent.set_exception(error)
        loop = fut_other.get_loop()
        sent.add_done_callback(partial(loop.call_soon_threadsafe, _copy_outcome, fut_other))
        return sent


class Producer(driver.Producer):  # type: ignore[misc] # faust is untyped
    """Faust's producer on our client."""

    _producer_type = clients.Producer

    def _settings_default(self) -> dict[str, Any]:
        return {**super()._settings_default(), IDENTITY: self.transport.identity}

    def create_threaded_producer(self) -> Any:
        """Return the producer of `producer_threaded`."""
        return _ThreadedProducer(default_producer=self, app=self.app)


class Transport(driver.Transport):  # type: ignore[misc] # faust is untyped
    """Building one teaches aiokafka today's error codes and empty markers, in the whole process.

    aiokafka's consumer looks codes up in too many places for a subclass, and takes one that it
    does not know for a fatal error.

    Attributes:
        identity: Of the cluster that the app's consumer and producers stay with.
    """

    Consumer = Consumer
    Producer = Producer

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.identity = ClusterIdentity()
        errors.kafka_errors.update(CORRECTED)
        PartitionRecords._contains_abort_marker = _is_abort_marker  # noqa: SLF001 - no hook


def client_settings(conf: Any, brokers: Any = None) -> dict[str, Any]:
    """Return aiokafka's settings for the brokers and the login of an app."""
    return {
        "bootstrap_servers": driver.server_list(brokers or conf.broker, Transport.default_port),
        "client_id": conf.broker_client_id,
        "request_timeout_ms": REQUEST_TIMEOUT_MS,
        **driver.credentials_to_aiokafka_auth(conf.broker_credentials, conf.ssl_context),
    }
