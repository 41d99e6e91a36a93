"""Credentials that may change while a node runs; each new connection asks for the current ones.

aiokafka and Faust take a plain `str` and `SSLContext` and pass them on to every connection, so
these are subclasses. Only `broker_connection.Connection` calls their `current`.
"""

import ssl
from collections.abc import Callable
from typing import Self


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
