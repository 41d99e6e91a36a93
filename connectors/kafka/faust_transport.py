"""Faust's Kafka driver on the clients of `connectors.kafka.clients`, reading committed records.

Faust reads aborted records too, unless it runs transactions of its own. Nodes write state, merged
state and mirror topics in transactions, and abort some.
"""

from types import SimpleNamespace
from typing import Any, Final

from aiokafka import errors
from faust.transport.drivers import aiokafka as driver

from connectors.kafka import clients
from connectors.kafka.clients import using
from connectors.kafka.error_codes import CORRECTED

_CLIENTS: Final = SimpleNamespace(
    AIOKafkaConsumer=clients.Consumer, AIOKafkaProducer=clients.Producer
)
_Thread: Final = driver.AIOKafkaConsumerThread


class ConsumerThread(_Thread):  # type: ignore[misc,valid-type] # faust is untyped
    """Runs our consumer."""

    _create_worker_consumer = using(_Thread._create_worker_consumer, aiokafka=_CLIENTS)  # noqa: SLF001
    _create_client_consumer = using(_Thread._create_client_consumer, aiokafka=_CLIENTS)  # noqa: SLF001

    def _create_consumer(self, loop: Any) -> Any:
        consumer = super()._create_consumer(loop)
        consumer._isolation_level = "read_committed"  # noqa: SLF001 - Faust has no setting
        return consumer


class Consumer(driver.Consumer):  # type: ignore[misc] # faust is untyped
    """Faust's consumer, with a thread of the class `Thread`."""

    Thread = ConsumerThread

    def _new_consumer_thread(self) -> Any:
        return self.Thread(self, loop=self.loop, beacon=self.beacon)


class _ThreadedProducer(driver.ThreadedProducer):  # type: ignore[misc] # faust is untyped
    _new_producer = using(driver.ThreadedProducer._new_producer, aiokafka=_CLIENTS)  # noqa: SLF001


class _Producer(driver.Producer):  # type: ignore[misc] # faust is untyped
    _producer_type = clients.Producer

    def create_threaded_producer(self) -> Any:
        return _ThreadedProducer(default_producer=self, app=self.app)


class Transport(driver.Transport):  # type: ignore[misc] # faust is untyped
    """Building one adds today's error codes to aiokafka's table, for the whole process.

    aiokafka's consumer looks codes up in too many places for a subclass, and takes one that it
    does not know for a fatal error.
    """

    Consumer = Consumer
    Producer = _Producer

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        errors.kafka_errors.update(CORRECTED)
