"""Credentials that may change while a node runs; each new connection asks for the current ones.

aiokafka and Faust take a plain `str` and `SSLContext` and pass them on to every connection, so
these are subclasses. Only `broker_connection` looks behind them.
"""

import ssl
from collections.abc import Callable, Sequence
from typing import Self


class Password:
    """A password that may change, and whose white space at an end may or may not belong to it.

    Only the server knows, so a login tries each spelling until one is accepted.

    Args:
        spellings: Returns the current ones, at least one.
    """

    def __init__(self, spellings: Callable[[], Sequence[str]]) -> None:
        self._spellings = spellings
        self._accepted = ""

    def spellings(self) -> list[str]:
        """Return them in the order to try, which begins with the one that worked last."""
        return sorted(self._spellings(), key=lambda spelling: spelling != self._accepted)

    def note_accepted(self, spelling: str) -> None:
        """Spare later logins a failure, which servers log and may count."""
        self._accepted = spelling


class RotatingPassword(str):
    """A value for `sasl_plain_password`."""

    __slots__ = ("password",)
    password: Password

    @classmethod
    def of(cls, password: Password) -> Self:
        """Return a text that stands for a password."""
        text = cls(password.spellings()[0])
        text.password = password
        return text


class RotatingContext(ssl.SSLContext):
    """A value for `ssl_context`; connections use what its `current` returns."""

    current: Callable[[], ssl.SSLContext]
