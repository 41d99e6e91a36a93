"""aiokafka's clients with our logins and corrections; aiokafka itself stays as it is.

These are subclasses, so a service that imports DWCP keeps its own clients unchanged. aiokafka has
no hooks for them: its methods name the classes that they instantiate. `using` gives a subclass the
same method, but with our class behind such a name.

aiokafka is pinned, and `tests/unit/test_private_names.py` fails when one of its names moves.
"""

import asyncio
import contextlib
import logging
from collections import defaultdict
from collections.abc import Mapping
from functools import partial
from types import SimpleNamespace
from typing import Any, Final

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, errors
from aiokafka.client import AIOKafkaClient, ConnectionGroup
from aiokafka.cluster import ClusterMetadata
from aiokafka.consumer.fetcher import Fetcher
from aiokafka.consumer.group_coordinator import GroupCoordinator
from aiokafka.producer.sender import Sender, SendProduceReqHandler
from aiokafka.protocol.coordination import FindCoordinatorRequest
from aiokafka.protocol.metadata import MetadataRequest

from connectors.cluster_identity import IDENTITY, ClusterIdentity
from connectors.kafka.broker_connection import Connection
from connectors.kafka.cluster import Cluster
from connectors.kafka.connections import CLOSE_S, FAILURES, shared_task
from connectors.kafka.numbering import NUMBER_REFUSALS, BatchNumbering
from connectors.kafka.overrides import using
from connectors.kafka.protocol.error_codes import error_class, explain
from connectors.kafka.request_size import UNLIMITED_BYTES, in_requests, request_limit
from connectors.retries import backoff_s

FETCH_WAIT_MS: Final = 1_000
TAKE_S: Final = 0.3  # to take what came; then the other partitions go on without it
PAUSE_MAX_S: Final = 0.5  # a member must find its coordinator well within a session
_ALL_REPLICAS: Final = -1  # as `acks`

log = logging.getLogger("aiokafka")  # where aiokafka's client reports the same failures


class _Client(AIOKafkaClient):  # type: ignore[misc] # aiokafka is untyped
    """Asks a `Cluster` what any broker can answer, and lets it watch all connections.

    aiokafka asks one broker at a time, and opens one connection at a time, so a silent broker
    would hold up everything. It also never returns to the bootstrap servers (KIP-899).
    """

    _sync_task: asyncio.Task[None] | None

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        self._settings = settings
        self._routes = Cluster(settings)
        self._failure_count = 0  # of metadata updates in a row
        self._connecting = defaultdict[tuple[int, int], asyncio.Lock](asyncio.Lock)

    def stay_with(self, identity: ClusterIdentity) -> None:
        """Share a cluster with other clients; call it before the start."""
        self._routes = Cluster(self._settings | {IDENTITY: identity})

    async def bootstrap(self) -> None:
        try:
            await self._load(self.cluster, MetadataRequest([]))
        except FAILURES as error:
            await self._routes.close()
            text = f"Unable to bootstrap from {self.hosts}: {explain(error)}"
            raise errors.KafkaConnectionError(text) from error
        if self._sync_task is None:
            self._sync_task = asyncio.create_task(self._md_synchronizer())

    async def close(self) -> None:
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CLOSE_S):
                    await super().close()
        finally:
            await self._routes.close()

    def get_random_node(self) -> Any:
        """Prefer the broker that has answered last."""
        for broker in self.cluster.brokers():
            if (broker.host, broker.port) == self._routes.preferred:
                return broker.nodeId
        return super().get_random_node()

    async def coordinator_lookup(self, coordinator_type: int, coordinator_key: str) -> int:
        request = FindCoordinatorRequest(coordinator_key, coordinator_type)
        try:
            response = await self._routes.ask_any(request)
        except FAILURES as error:  # callers retry after this error, and end after most others
            raise errors.NodeNotReadyError(explain(error)) from error
        if response.error_code:
            raise errors.for_code(response.error_code)
        return int(response.coordinator_id)

    async def _metadata_update(self, metadata: ClusterMetadata, topics: Any) -> bool:
        try:
            return await self._load(metadata, MetadataRequest([*topics] if topics else None))
        except FAILURES as error:
            log.warning("Unable to update metadata: %s", explain(error))
            self._failure_count += 1
            # aiokafka's retries wait for this update, and have no backoff of their own.
            await asyncio.sleep(backoff_s(self._failure_count, PAUSE_MAX_S))
            return False

    async def _load(self, metadata: ClusterMetadata, request: MetadataRequest) -> bool:
        """Return False if the broker is still starting."""
        response = await self._routes.ask_any(request)
        self._failure_count = 0
        self._routes.note_brokers(response)
        if response.brokers:
            metadata.update_metadata(response)
        return bool(response.brokers)

    async def _get_conn(self, node_id: int, *, group: int = ConnectionGroup.DEFAULT) -> Any:
        key = (node_id, group)
        async with self._connecting[key]:
            if key not in self._conns or not self._conns[key].connected():
                try:
                    self._conns[key] = await self._connect(node_id)
                except FAILURES as error:
                    log.warning("Unable to connect to broker %s: %s", node_id, explain(error))
                    self.force_metadata_update()
                    return None
            return self._conns[key]

    async def _connect(self, node_id: int) -> Connection:
        if (broker := self.cluster.broker_metadata(node_id)) is None:
            raise errors.StaleMetadata("the metadata does not list it")
        address = (broker.host, broker.port)
        return await self._routes.connections.open(address, self._on_connection_closed)


class _GroupCoordinator(GroupCoordinator):  # type: ignore[misc] # aiokafka is untyped
    def _do_commit_offsets(self, assignment: Any, offsets: Any) -> asyncio.Future[None]:
        """A commit goes on when its caller gives up; asyncio would log its error as unseen."""
        return shared_task(super()._do_commit_offsets(assignment, offsets))


class _ProduceHandler(SendProduceReqHandler):  # type: ignore[misc] # aiokafka is untyped
    handle_response = using(
        SendProduceReqHandler.handle_response,
        Errors=SimpleNamespace(**vars(errors) | {"for_code": error_class}),
    )

    async def do(self, node_id: int) -> None:
        try:
            if self._sender.numbering is not None:
                await self._sender.numbering.number(self._batches.values(), node_id)
        except errors.KafkaError as error:
            await self._put_back(error)
        else:
            await super().do(node_id)

    async def _put_back(self, error: errors.KafkaError) -> None:
        """Treat unsent batches as aiokafka treats those of a request that has failed."""
        log.warning("Unable to get a producer id: %s", explain(error))
        self._client.force_metadata_update()
        await asyncio.sleep(PAUSE_MAX_S)
        for batch in self._batches.values():
            if self._can_retry(error, batch):
                self._sender.put_back(batch)
            else:
                batch.failure(error)

    def _can_retry(self, error: errors.KafkaError, batch: Any) -> bool:
        if self._sender.numbering is not None and isinstance(error, NUMBER_REFUSALS):
            self._sender.numbering.start_over(batch)
            return not batch.expired()
        return bool(super()._can_retry(error, batch))


class _ProduceRequests:
    """aiokafka would put all batches for a broker into one request, whatever its size."""

    def __init__(self, sender: "_Sender", batches: Mapping[Any, Any]) -> None:
        requests = in_requests(
            batches, lambda batch: batch._builder.size(), sender.request_bytes_max
        )
        self._handlers = [_ProduceHandler(sender, request) for request in requests]

    async def do(self, node_id: int) -> None:
        for handler in self._handlers:
            await handler.do(node_id)


class _Sender(Sender):  # type: ignore[misc] # aiokafka is untyped
    _send_produce_req = using(Sender._send_produce_req, SendProduceReqHandler=_ProduceRequests)
    request_bytes_max = UNLIMITED_BYTES

    def __init__(self, client: _Client, *, acks: int, txn_manager: Any, **options: Any) -> None:
        super().__init__(client, acks=acks, txn_manager=txn_manager, **options)
        is_ours_to_number = acks == _ALL_REPLICAS and txn_manager is None
        self.numbering = BatchNumbering(client) if is_ours_to_number else None

    def put_back(self, batch: Any) -> None:
        self._message_accumulator.reenqueue(batch)


class Producer(AIOKafkaProducer):  # type: ignore[misc] # aiokafka is untyped
    """Has our connections, and retries or names a refused batch by today's error codes.

    With `acks="all"` it is idempotent, also without `enable_idempotence`: see `numbering`.
    """

    _init = using(AIOKafkaProducer.__init__, AIOKafkaClient=_Client, Sender=_Sender)

    def __init__(self, *, cluster_identity: ClusterIdentity | None = None, **settings: Any) -> None:
        self._init(**settings)
        self._sender.request_bytes_max = request_limit(settings)
        if cluster_identity is not None:
            self.client.stay_with(cluster_identity)


class Consumer(AIOKafkaConsumer):  # type: ignore[misc] # aiokafka is untyped
    """Has our connections, and waits `TAKE_S` for fetched records to be taken.

    A consumer asks a broker for all of its partitions at once, and again when what came has been
    taken. So the broker may hold a request for long, and answers it when any partition has a
    record. aiokafka asks for the idle partitions alone after 100 ms, and then a record of another
    one is not seen until the broker answers.
    """

    __init__ = using(AIOKafkaConsumer.__init__, AIOKafkaClient=_Client)
    start = using(
        AIOKafkaConsumer.start,
        Fetcher=partial(Fetcher, prefetch_backoff=TAKE_S),
        GroupCoordinator=_GroupCoordinator,
    )
