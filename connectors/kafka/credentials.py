"""Credentials that may change while a node runs; each new connection asks for the current ones.

aiokafka and Faust take a plain `str` and `SSLContext` and pass them on to every connection, so
these are subclasses. Importing this module makes aiokafka's connections call `current`, log in
with our exchanges, and close before the broker ends their SASL session.
"""

import math
import ssl
import time
from collections.abc import Callable
from typing import Any, Final, Self

from aiokafka.conn import AIOKafkaConnection, CloseReason

from connectors.kafka.kerberos import KerberosExchange, KerberosLogin
from connectors.kafka.tokens import OAuthExchange, Tokens

SESSION_SHARE: Final = 0.85  # of a session's lifetime; then its connection is replaced


class RotatingPassword(str):
    """A value for `sasl_plain_password`."""

    __slots__ = ("current",)
    current: Callable[[], str]

    @classmethod
    def of(cls, current: Callable[[], str]) -> Self:
        """Return a password that `current` supplies."""
        password = cls(current())
        password.current = current
        return password


class RotatingContext(ssl.SSLContext):
    """A value for `ssl_context`; connections use what its `current` returns."""

    current: Callable[[], ssl.SSLContext]


_connect: Final = AIOKafkaConnection.connect


async def _connect_with_current_credentials(self: AIOKafkaConnection) -> Any:
    if isinstance(self._sasl_plain_password, RotatingPassword):
        self._sasl_plain_password = self._sasl_plain_password.current()
    if isinstance(self._ssl_context, RotatingContext):
        self._ssl_context = self._ssl_context.current()
    return await _connect(self)


AIOKafkaConnection.connect = _connect_with_current_credentials


_authenticator_oauth: Final = AIOKafkaConnection.authenticator_oauth
_authenticator_gssapi: Final = AIOKafkaConnection.authenticator_gssapi


def _oauth_exchange(self: AIOKafkaConnection) -> Any:
    tokens = self._sasl_oauth_token_provider
    return OAuthExchange(tokens) if isinstance(tokens, Tokens) else _authenticator_oauth(self)


def _kerberos_exchange(self: AIOKafkaConnection) -> Any:
    if isinstance(login := self._sasl_kerberos_service_name, KerberosLogin):
        return KerberosExchange(login, self.host)
    return _authenticator_gssapi(self)


AIOKafkaConnection.authenticator_oauth = _oauth_exchange
AIOKafkaConnection.authenticator_gssapi = _kerberos_exchange


_handshake: Final = AIOKafkaConnection._do_sasl_handshake  # noqa: SLF001 - there is no public hook
_connected: Final = AIOKafkaConnection.connected


async def _handshake_noting_lifetime(self: AIOKafkaConnection) -> None:
    """A broker drops a request that comes after the session's end (KIP-368), which it tells us."""

    async def send(request: Any) -> Any:
        response = await AIOKafkaConnection.send(self, request)
        if lifetime_ms := getattr(response, "session_lifetime_ms", 0):
            self.replace_at_s = time.monotonic() + SESSION_SHARE * lifetime_ms / 1_000
        return response

    self.send = send
    try:
        await _handshake(self)
    finally:
        del self.send


def _connected_in_session(self: AIOKafkaConnection) -> bool:
    """Clients ask this before each request, and open another connection if it is false."""
    if time.monotonic() >= self.replace_at_s and not self._requests and not self._loop.is_closed():
        self.close(reason=CloseReason.IDLE_DROP)
    return bool(_connected(self))


AIOKafkaConnection.replace_at_s = math.inf
AIOKafkaConnection._do_sasl_handshake = _handshake_noting_lifetime  # noqa: SLF001
AIOKafkaConnection.connected = _connected_in_session
