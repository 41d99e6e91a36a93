"""Credentials that may change while a node runs; each new connection asks for the current ones.

aiokafka and Faust take a plain `str` and `SSLContext` and pass them on to every connection, so
these are subclasses. Importing this module makes aiokafka's connections call `current`.
"""

import ssl
from collections.abc import Callable
from typing import Any, Final, Self

from aiokafka.conn import AIOKafkaConnection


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
