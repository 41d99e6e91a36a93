"""Lasting connections to brokers, opened on demand.

aiokafka's client opens one connection at a time, so a silent broker holds up the others. It also
hides why a login failed, and ignores throttling.
"""

import asyncio
import contextlib
import enum
import math
import ssl
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from functools import partial
from typing import Any, Final, TypeVar

import aiokafka
from aiokafka import errors
from aiokafka.conn import CloseReason

from connectors.cluster_identity import IDENTITY, ClusterIdentity
from connectors.kafka.broker_connection import Address as Address  # noqa: PLC0414 - most users need no more
from connectors.kafka.broker_connection import Connection, Silence, open_connection, unsupported
from connectors.kafka.identification import ForeignClusterError, check_cluster
from connectors.kafka.protocol.capabilities import Capabilities
from connectors.kafka.transfers import LOOK_S, OVERDUE_S
from connectors.timing import shielded
from schemas.addresses import join_address

IDLE_MS: Final = 180_000  # less than load balancers allow before they drop a connection silently
CLOSE_S: Final = 1.0  # a silent broker never confirms
FAILURES: Final = (errors.KafkaError, OSError)  # all that sending raises
_SETTINGS: Final = ("client_id", "request_timeout_ms", "security_protocol", "ssl_", "sasl_")

_T = TypeVar("_T")


class Lane(enum.Enum):
    """A broker answers a connection in order, so requests that may wait have their own."""

    QUICK = enum.auto()
    RECORDS = enum.auto()
    CHECKPOINTS = enum.auto()
    ADMIN = enum.auto()
    ENDS = enum.auto()
    REPLACEMENTS = enum.auto()

    __hash__ = object.__hash__  # each request looks its lane up five times, and `Enum`'s is slow


AnyLane = Lane | int
"""A reader numbers its connections to a broker."""


def shared_task(work: Awaitable[_T]) -> asyncio.Future[_T]:
    """Start work whose waiters may all be gone by the time it fails."""
    task = asyncio.ensure_future(work)
    task.add_done_callback(lambda _: task.cancelled() or task.exception())
    return task


async def gather_or_cancel(works: Iterable[Awaitable[_T]]) -> list[_T]:
    """As `asyncio.gather`, but leave nothing running after an error."""
    works = [*works]
    if len(works) == 1:  # a task would cost three turns of the event loop
        return [await works[0]]
    tasks = [shared_task(work) for work in works]
    try:
        return await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()


class Connections:
    """Connections by address and lane, all to one cluster.

    Args:
        settings: aiokafka's connection settings, and perhaps a shared `cluster_identity`.
        on_broken: Called when a connection fails: leaders may be changing.
        on_silence: Hears of overdue requests and connection attempts.

    Attributes:
        identity: Of that cluster.
        least_response_s: The shortest time that a request has taken: about a round trip.
        tcp_round_trip_s: Of the newest connection. The load of a broker does not change it.
        break_count: How often a connection has failed.
        capabilities: Of the brokers that it has connected to, as they last announced them. Before
            the first connection, those of current Kafka.
    """

    def __init__(
        self,
        settings: Mapping[str, Any],
        on_broken: Callable[[], None],
        on_silence: Callable[[Silence], None],
    ) -> None:
        self._settings = {
            "client_id": f"aiokafka-{aiokafka.__version__}",  # aiokafka's, which quotas may name
            "sasl_mechanism": "PLAIN",
            "max_idle_ms": settings.get("connections_max_idle_ms", IDLE_MS),
            **{name: value for name, value in settings.items() if name.startswith(_SETTINGS)},
        }
        self.identity: ClusterIdentity = settings.get(IDENTITY) or ClusterIdentity()
        self.break_count = 0
        self.least_response_s = math.inf
        self.tcp_round_trip_s = 0.0
        self.capabilities = Capabilities()
        self._announced: dict[Address, Capabilities] = {}
        self._on_broken = on_broken
        self._on_silence = on_silence
        self._open: dict[tuple[Address, AnyLane], Connection] = {}
        self._opening: dict[tuple[Address, AnyLane], asyncio.Future[Connection]] = {}
        self._throttled_until_s: dict[tuple[Address, AnyLane], float] = {}

    @property
    def throttled_until_s(self) -> float:
        """When all brokers accept requests again, by the event loop's clock."""
        return max(self._throttled_until_s.values(), default=0.0)

    def forget_all_but(self, addresses: Collection[Address]) -> None:
        """Stop counting brokers that have left, and closed bootstrap servers, in `capabilities`."""
        if kept := {
            address: capabilities
            for address, capabilities in self._announced.items()
            if address in addresses or self.is_connected(address, Lane.QUICK)
        }:
            self._announced, self.capabilities = kept, Capabilities.common(kept.values())

    def is_connected(self, address: Address, lane: AnyLane) -> bool:
        """Tell whether `connect` would return at once."""
        connection = self._open.get((address, lane))
        if connection is None or connection.generation != self.identity.generation:
            return False
        # A program may use one log in several event loops, one after the other.
        return connection.connected() and not connection._loop.is_closed()  # noqa: SLF001

    async def connect(self, address: Address, lane: AnyLane) -> Connection:
        """Return the connection, and open it if necessary."""
        key = (address, lane)
        if self.is_connected(address, lane):
            return self._open[key]
        self.replace(address, lane)
        return await shielded(self._opening[key])

    async def open(self, address: Address, on_close: Callable[..., None]) -> Connection:
        """Return a new connection that reports silence, and that the caller has to close."""
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        timer: asyncio.TimerHandle

        def give_up() -> None:
            if not timer.cancelled() and not timeout.expired():
                timeout.reschedule(loop.time())

        def report() -> None:
            nonlocal timer
            timer = loop.call_later(LOOK_S, report)
            self._on_silence(Silence(address, None, loop.time() - began_s, give_up))

        async with asyncio.timeout(None) as timeout:
            timer = loop.call_later(OVERDUE_S, report)
            try:
                connection = await self._open_checked(address, on_close)
            finally:
                timer.cancel()
        connection.on_silence = self._on_silence
        return connection

    def out_of_order_packets(self, address: Address, lane: AnyLane) -> int:
        """Return the count of the present connection; a new one starts at 0."""
        connection = self._open.get((address, lane))
        return 0 if connection is None else connection.out_of_order_packets

    def replace(self, address: Address, lane: AnyLane) -> None:
        """Open a new connection; the present one is used until then, and finishes its request."""
        key = (address, lane)
        if key not in self._opening or self._opening[key].done():
            self._opening[key] = shared_task(self._connect(address, lane))

    async def send(
        self,
        address: Address,
        request: Any,
        lane: AnyLane,
        on_bytes: Callable[[int], None] | None = None,
    ) -> Any:
        """Send a request once, as soon as the broker's quota allows it (KIP-219).

        `on_bytes` hears of each piece of the response, on a lane with one request at a time.
        """
        loop = asyncio.get_running_loop()
        if (wait_s := self._throttled_until_s.get((address, lane), 0.0) - loop.time()) > 0:
            await asyncio.sleep(wait_s)
        connection = await self.connect(address, lane)
        inflow = connection.inflow
        sent_s, inflow.on_bytes = loop.time(), on_bytes
        try:
            response = await connection.send(request)
        except TimeoutError as error:
            connection.close(reason=CloseReason.CONNECTION_TIMEOUT)
            for (other_address, _), other in self._open.items():
                if other_address == address and other.is_idle:  # a NAT forgets them all at once
                    other.close(reason=CloseReason.IDLE_DROP)
            raise errors.RequestTimedOutError(f"no answer from {join_address(*address)}") from error
        except (NotImplementedError, errors.IncompatibleBrokerVersion) as error:
            raise unsupported(type(request), connection.versions) from error
        except asyncio.CancelledError:
            # Otherwise callers with short deadlines would queue behind a lost request for ever.
            if connection.is_idle:
                connection.abort()
            raise
        finally:
            inflow.on_bytes = None
            self._close_if_replaced(connection, address, lane)
        self.least_response_s = min(self.least_response_s, loop.time() - sent_s)
        if throttle_ms := getattr(response, "throttle_time_ms", 0):
            self._throttled_until_s[address, lane] = loop.time() + throttle_ms / 1_000
        return response

    async def close(self) -> None:
        """Close all connections; a later request opens new ones."""
        opening = [task for task in self._opening.values() if task.cancel()]
        connections, self._open = self._open, {}
        closing = [
            connection.close(reason=CloseReason.SHUTDOWN)
            for connection in connections.values()
            if not connection._loop.is_closed()  # noqa: SLF001
        ]
        if opening or closing:
            await asyncio.wait([*opening, *closing], timeout=CLOSE_S)

    def abandon(self) -> None:
        """Close the connections of an owner that was dropped without `close`; from any thread."""
        for connection in self._open.values():
            with contextlib.suppress(RuntimeError):  # its event loop has ended
                connection._loop.call_soon_threadsafe(connection.close)  # noqa: SLF001

    async def _open_checked(
        self, address: Address, on_close: Callable[..., None] | None = None
    ) -> Connection:
        connect = partial(open_connection, **self._settings)
        connection = await connect(*address, on_close=on_close)
        connection.generation = self.identity.generation
        try:
            await check_cluster(connection, self.identity, connect)
        except BaseException:
            connection.abort()
            raise
        return connection

    async def _connect(self, address: Address, lane: AnyLane) -> Connection:
        try:
            if lane is Lane.REPLACEMENTS:  # its own silence would keep the questions going
                connection = await self._open_checked(address)
            else:
                connection = await self.open(address, self._on_close)
        except ssl.SSLError:
            raise
        except ForeignClusterError:
            self._note_break()
            raise
        except OSError as error:
            self._note_break()
            raise errors.KafkaConnectionError(
                f"cannot connect to {join_address(*address)} ({str(error) or 'no answer'})"
            ) from error
        connection.receive_in_place()
        self.tcp_round_trip_s = connection.tcp_round_trip_s
        old, self._open[address, lane] = self._open.get((address, lane)), connection
        if old is not None:
            self._close_if_replaced(old, address, lane)
        self._announced[address] = connection.capabilities
        self.capabilities = Capabilities.common(self._announced.values())
        return connection

    def _close_if_replaced(self, connection: Connection, address: Address, lane: AnyLane) -> None:
        if self._open.get((address, lane)) is connection or connection._loop.is_closed():  # noqa: SLF001
            return
        if connection.is_idle and connection.connected():  # a broken one closes itself, as a break
            connection.close(reason=CloseReason.IDLE_DROP)

    def _on_close(self, _connection: Connection, reason: CloseReason | None) -> None:
        if reason in (CloseReason.CONNECTION_BROKEN, CloseReason.CONNECTION_TIMEOUT):
            self._note_break()

    def _note_break(self) -> None:
        self.break_count += 1
        self._on_broken()
