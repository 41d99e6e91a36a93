"""One connection to a broker: aiokafka's, with our logins, requests and timeouts.

aiokafka is pinned, and `tests/unit/test_private_names.py` fails when one of its names moves.
"""

import contextlib
import math
import time
import weakref
from collections.abc import Awaitable, Callable
from functools import cached_property, partial
from typing import Any, Final, NamedTuple

from aiokafka import errors
from aiokafka.conn import AIOKafkaConnection, AIOKafkaProtocol, CloseReason, create_conn
from aiokafka.protocol.coordination import FindCoordinatorRequest
from aiokafka.protocol.group import HeartbeatRequest, JoinGroupRequest, SyncGroupRequest
from aiokafka.protocol.metadata import MetadataRequest
from aiokafka.protocol.produce import ProduceRequest
from aiokafka.protocol.transaction import InitProducerIdRequest

from connectors.cluster_identity import Address as Address  # noqa: PLC0414 - used with connections
from connectors.kafka.auth.credentials import RotatingContext, RotatingPassword
from connectors.kafka.auth.kerberos import KerberosExchange, KerberosLogin
from connectors.kafka.auth.tokens import OAuthExchange, Tokens
from connectors.kafka.duties import Duty, duty_of, fetch_wait_s
from connectors.kafka.overrides import using
from connectors.kafka.protocol.capabilities import Capabilities, Versions, lack_text
from connectors.kafka.protocol.frames import FrameReceiver
from connectors.kafka.protocol.requests import Produce
from connectors.kafka.protocol.versioned import VersionedRequest
from connectors.kafka.transfers import (
    Inflow,
    Transfer,
    drop_unsent,
    out_of_order_packets,
    tcp_round_trip_s,
)
from schemas.addresses import join_address

SESSION_SHARE: Final = 0.85  # of a SASL session's lifetime; then its connection is replaced
JOIN_MARGIN_S: Final = 5.0  # beyond the rebalance timeout, for which a broker may hold JoinGroup
# What aiokafka's producers and group members cannot do without.
_REQUIRED: Final = (
    MetadataRequest,
    ProduceRequest,
    InitProducerIdRequest,
    FindCoordinatorRequest,
    JoinGroupRequest,
    SyncGroupRequest,
    HeartbeatRequest,
)


class Silence(NamedTuple):
    """An overdue request or connection attempt; it is reported twice a second while it lasts.

    Attributes:
        overdue_s: For how long nothing has moved, beyond the wait that a fetch asks for.
        give_up: Lets it time out now, unless the broker has been heard meanwhile.
    """

    address: Address
    duty: Duty | None
    overdue_s: float
    give_up: Callable[[], None]


def unsupported(kind: Any, versions: Versions) -> errors.UnsupportedVersionError:
    """Return the error for a broker that has no version of one of aiokafka's requests."""
    return errors.UnsupportedVersionError(lack_text(kind.API_KEY, versions, _versions_of(kind)))


def require_versions(versions: Versions) -> None:
    """Raise if aiokafka's clients cannot work with a broker; they would crash or hang later."""
    for kind in _REQUIRED:
        oldest, newest = versions.get(kind.API_KEY, (0, -1))
        if not any(oldest <= version <= newest for version in _versions_of(kind)):
            raise unsupported(kind, versions)


def _versions_of(kind: Any) -> list[int]:
    return [struct.API_VERSION for struct in kind._CLASSES]


class _CountingProtocol(AIOKafkaProtocol):  # type: ignore[misc] # aiokafka is untyped
    @cached_property
    def inflow(self) -> Inflow:
        return Inflow()

    def data_received(self, data: bytes) -> None:
        self.inflow.note(len(data))
        super().data_received(data)


class Connection(AIOKafkaConnection):  # type: ignore[misc] # aiokafka is untyped
    """Logs in with current credentials, closes before its session ends, and creates no topic.

    A request times out only when nothing moves; see `transfers`.

    Attributes:
        on_silence: Hears of overdue requests.
        generation: That of the client's `ClusterIdentity` when it was checked.
    """

    generation = 0
    on_silence: Callable[[Silence], None] | None = None
    _ssl_context: Any
    _replace_at_s = math.inf
    _connect_counting = using(AIOKafkaConnection.connect, AIOKafkaProtocol=_CountingProtocol)
    _send_untimed = using(AIOKafkaConnection.send, wait_for=lambda response, _: response)

    @property
    def inflow(self) -> Inflow:
        """What it has received."""
        return self._protocol.inflow  # type: ignore[no-any-return]

    @property
    def tcp_round_trip_s(self) -> float:
        """To the broker, or to a proxy before it; 0 if unknown."""
        return 0.0 if self._writer is None else tcp_round_trip_s(self._writer.transport)

    @property
    def out_of_order_packets(self) -> int:
        """How many have arrived behind a gap, as after a loss; 0 if unknown."""
        return 0 if self._writer is None else out_of_order_packets(self._writer.transport)

    @property
    def is_idle(self) -> bool:
        """Whether nobody waits for a response."""
        return all(response.done() for *_, response in self._requests)

    @property
    def versions(self) -> Versions:
        """What the broker has announced."""
        return self._versions  # type: ignore[no-any-return]

    @cached_property
    def capabilities(self) -> Capabilities:
        """Read it once the connection is open."""
        return Capabilities.of(self.versions)

    async def connect(self) -> Any:
        """Connect and log in."""
        if isinstance(self._ssl_context, RotatingContext):
            self._ssl_context = self._ssl_context.current()
        return await self._connect_counting()

    def close(self, reason: CloseReason | None = None, exc: Exception | None = None) -> Any:
        """Close, and send no more of the requests that thereby fail."""
        if self._writer is not None and self._requests:
            drop_unsent(self._writer.transport)
        return super().close(reason, exc)

    def abort(self) -> None:
        """Close without the last exchange of TLS, for which a cancelled task cannot wait."""
        writer = self._writer
        was_open = writer is not None and not writer.is_closing()
        self.close(reason=CloseReason.SHUTDOWN)
        if was_open:
            writer.transport.abort()

    def authenticator_oauth(self) -> Any:
        """Return our exchange for our tokens; a service may have given a provider of its own."""
        tokens = self._sasl_oauth_token_provider
        if isinstance(tokens, Tokens):
            return OAuthExchange(tokens)
        return super().authenticator_oauth()

    def authenticator_gssapi(self) -> Any:
        """Return our exchange for our login, and aiokafka's for a plain service name."""
        if isinstance(login := self._sasl_kerberos_service_name, KerberosLogin):
            return KerberosExchange(login, self.host)
        return super().authenticator_gssapi()

    async def _do_sasl_handshake(self) -> None:
        """A broker drops a request that comes after the session's end, which it tells (KIP-368)."""

        async def send(request: Any) -> Any:
            response = await Connection.send(self, request)
            if lifetime_ms := getattr(response, "session_lifetime_ms", 0):
                self._replace_at_s = time.monotonic() + SESSION_SHARE * lifetime_ms / 1_000
            return response

        self.send = send  # type: ignore[assignment,method-assign] # until the login ends
        try:
            await super()._do_sasl_handshake()
        finally:
            del self.send

    def connected(self) -> bool:
        """Clients ask this before each request, and open another connection if it is false."""
        is_due = time.monotonic() >= self._replace_at_s
        if is_due and not self._requests and not self._loop.is_closed():
            self.close(reason=CloseReason.IDLE_DROP)
        return bool(super().connected())

    def receive_in_place(self) -> None:
        """Copy no response from now on; call it after the login, before the first request."""
        connection, reader = weakref.ref(self), self._reader  # a dropped one must still close

        def on_frame(frame: bytes) -> None:
            try:
                if (self_ := connection()) is not None and self_._reader is not None:
                    self_._handle_frame(frame)
            except Exception as error:  # noqa: BLE001 - aiokafka's reading task reports it
                reader.set_exception(error)

        if reader is not None:  # else the broker has closed it already
            receiver = FrameReceiver(self._protocol, on_frame, self.inflow.note)
            self._writer.transport.set_protocol(receiver)

    def send(self, request: Any, expect_response: bool = True) -> Any:  # noqa: FBT001, FBT002 - aiokafka's signature
        """Send a request, and return what awaits its response."""
        try:
            if isinstance(request, VersionedRequest) and self._writer is not None:
                return self._send_own(request)
            if isinstance(request, MetadataRequest):
                # Kafka's default is to create a topic that is asked about: one that an operator has
                # deleted would come back, and ours would be there with one partition.
                request._allow_auto_topic_creation = False  # aiokafka has no setting
            response = self._send_untimed(request, expect_response=expect_response)
            if not expect_response:
                return response
            _, prepared, _ = self._requests[-1]
            return self._transfer(prepared).wait(response)
        except (NotImplementedError, errors.KafkaError):  # both are a `RuntimeError`, too
            raise
        except RuntimeError as error:
            # uvloop's answer to a write on a transport that has just been closed. aiokafka expects
            # an OSError, and its fetcher or sender would end.
            self.close(reason=CloseReason.CONNECTION_BROKEN)
            raise errors.KafkaConnectionError(
                f"Connection at {join_address(self.host, self.port)} broken: {error}"
            ) from error

    def _send_own(self, request: VersionedRequest) -> Awaitable[Any]:
        """As aiokafka's `send`, which would copy the records three times."""
        prepared = request.prepare(self._versions)
        correlation_id = self._next_correlation_id()
        parts = [prepared.head(correlation_id, self._client_id), *prepared.parts]
        if isinstance(request, Produce):
            self._writer.writelines(parts)
        else:
            self._writer.write(b"".join(parts))
        response = self._loop.create_future()
        self._requests.append((correlation_id, prepared, response))
        transfer = self._transfer(request)
        if isinstance(request, Produce):
            transfer.allow_for(sum(map(len, parts)), request.arrival_s)
        return transfer.wait(response)

    def _transfer(self, request: Any) -> Transfer:
        timeout_s = self._request_timeout
        if rebalance_timeout_ms := getattr(request, "rebalance_timeout", 0):
            timeout_s = max(timeout_s, rebalance_timeout_ms / 1_000 + JOIN_MARGIN_S)
        transfer = Transfer(self._writer.transport, self.inflow, timeout_s)
        if self.on_silence is not None:
            transfer.report_overdue(partial(self._report, request), fetch_wait_s(request))
        return transfer

    def _report(self, request: Any, overdue_s: float, give_up: Callable[[], None]) -> None:
        assert self.on_silence is not None
        self.on_silence(Silence((self.host, self.port), duty_of(request), overdue_s, give_up))


_create: Callable[..., Awaitable[Connection]] = using(create_conn, AIOKafkaConnection=Connection)


async def open_connection(host: str, port: int, /, **settings: Any) -> Connection:
    """Connect and log in, as aiokafka's `create_conn` does."""
    given = settings.get("sasl_plain_password")
    if not isinstance(given, RotatingPassword):
        return await _create(host, port, **settings)

    async def log_in(spelling: str) -> Connection:
        connection = await _create(host, port, **settings | {"sasl_plain_password": spelling})
        given.password.note_accepted(spelling)
        return connection

    *earlier, last = given.password.spellings()
    for spelling in earlier:
        with contextlib.suppress(errors.SaslAuthenticationFailed):
            return await log_in(spelling)
    return await log_in(last)
