"""Corrections of aiokafka 0.14 (pinned), applied on import; they reach Faust's clients, too.

A consumer asks a broker for all of its partitions at once, and again when what came has been taken.
So the broker may hold a request for long, and answers it when any partition has a record.
aiokafka asks for the idle partitions alone after 100 ms, and then a record of another one is not
seen until the broker answers: `TAKE_S` is more patient.

- A client asks only the brokers that it knows, even if all of them have moved. Here it goes back
  to the bootstrap servers (KIP-899).
- uvloop refuses a write on a transport that has just been closed with a RuntimeError; aiokafka
  expects an OSError, and its fetcher or sender ends by it.

And its questions about a topic create it, on brokers that allow that, as Kafka does by default: a
topic that an operator has deleted would come back, and ours would be there with one partition.
"""

import asyncio
import contextlib
import copy
from typing import Any, Final

from aiokafka import errors
from aiokafka.client import AIOKafkaClient
from aiokafka.cluster import ClusterMetadata
from aiokafka.conn import AIOKafkaConnection, CloseReason
from aiokafka.consumer.fetcher import FetchResult
from aiokafka.protocol.metadata import MetadataRequest

FETCH_WAIT_MS: Final = 1_000
TAKE_S: Final = 0.3  # to take what came; then the other partitions go on without it


_send: Final = AIOKafkaConnection.send


def _send_or_close(self: AIOKafkaConnection, request: Any, expect_response: bool = True) -> Any:  # noqa: FBT001, FBT002 - aiokafka's signature
    try:
        return _send(self, request, expect_response)
    except NotImplementedError:  # a `RuntimeError`, too: the broker is too old for a request
        raise
    except RuntimeError as error:
        self.close(reason=CloseReason.CONNECTION_BROKEN)
        raise errors.KafkaConnectionError(
            f"Connection at {self.host}:{self.port} broken: {error}"
        ) from error


AIOKafkaConnection.send = _send_or_close


_metadata_update: Final = AIOKafkaClient._metadata_update  # noqa: SLF001 - there is no public hook


async def _update_or_bootstrap(self: AIOKafkaClient, metadata: Any, topics: Any) -> bool:
    if await _metadata_update(self, metadata, topics):
        return True
    # A copy looks for the brokers: bootstrapping would make this client forget its topics.
    scout = copy.copy(self)
    scout.cluster, scout._conns = ClusterMetadata(), {}  # noqa: SLF001
    scout._sync_task = asyncio.current_task()  # noqa: SLF001 - so that it starts none
    with contextlib.suppress(errors.KafkaError):
        await scout.bootstrap()
    for connection in scout._conns.values():  # noqa: SLF001
        connection.close()
    if not scout.cluster.brokers() - self.cluster.brokers():
        return False
    self.cluster._brokers = scout.cluster._brokers  # noqa: SLF001
    return bool(await _metadata_update(self, metadata, topics))


AIOKafkaClient._metadata_update = _update_or_bootstrap  # noqa: SLF001


_init: Final = FetchResult.__init__


def _init_patient(self: FetchResult, tp: Any, *, backoff: float, **settings: Any) -> None:
    _init(self, tp, backoff=max(backoff, TAKE_S), **settings)


FetchResult.__init__ = _init_patient


MetadataRequest.__init__.__defaults__ = (None, False)  # topics, allow_auto_topic_creation
