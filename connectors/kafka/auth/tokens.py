"""Bearer tokens for OAUTHBEARER: a given one, or short-lived ones that are fetched in time."""

import asyncio
import contextlib
import math
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from typing import Final, NamedTuple

import structlog
from aiokafka import errors
from aiokafka.abc import AbstractTokenProvider

log = structlog.get_logger(__name__)

REFRESH_SHARE: Final = 0.7  # of a token's lifetime; then the next is fetched in the background
USABLE_SHARE: Final = 0.9  # the rest allows for the way to the broker
FETCH_INTERVAL_S: Final = 2.0  # at least: clients retry a failed login every 100 ms
FETCH_S: Final = 15.0


class LoginRefusedError(errors.AuthenticationFailedError):  # type: ignore[misc] # untyped
    """A token server, AWS or the KDC does not accept our credentials."""

    __str__ = Exception.__str__  # aiokafka's puts the class's name first


class LoginUnavailableError(errors.KafkaConnectionError):  # type: ignore[misc] # untyped
    """A token server, AWS or the KDC does not answer; it may in a moment."""

    __str__ = Exception.__str__


class Token(NamedTuple):
    """A bearer token, and for how long it is valid from now."""

    value: str
    lifetime_s: float


class Tokens(AbstractTokenProvider):  # type: ignore[misc] # untyped
    """A value for `sasl_oauth_token_provider`.

    Args:
        extensions: SASL extensions (KIP-342).
    """

    def __init__(self, extensions: Mapping[str, str]) -> None:
        self._extensions = dict(extensions)

    def extensions(self) -> dict[str, str]:
        """Return what is sent beside the token."""
        return self._extensions

    def forget(self, token: str) -> None:
        """Take note that a broker refused a token."""


class GivenTokens(Tokens):
    """Somebody else keeps the token valid; `current` returns it."""

    def __init__(self, current: Callable[[], str], extensions: Mapping[str, str]) -> None:
        super().__init__(extensions)
        self._current = current

    async def token(self) -> str:
        """Return the token."""
        return self._current()


class FetchedTokens(Tokens):
    """Shares one token among all clients of a cluster; Faust's run in other threads and loops.

    Args:
        fetch: Blocks, and raises `LoginRefusedError` or `LoginUnavailableError`.
        extensions: SASL extensions.
        clock: Returns monotonic seconds.
    """

    def __init__(
        self,
        fetch: Callable[[], Token],
        extensions: Mapping[str, str],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        super().__init__(extensions)
        self._fetch = fetch
        self._clock = clock
        self._lock = threading.Lock()
        self._token = ""
        self._refresh_at_s = self._usable_until_s = self._next_fetch_s = -math.inf
        self._error: errors.KafkaError | None = None
        self._fetching: Future[None] = Future()
        self._fetching.set_result(None)

    async def token(self) -> str:
        """Return a valid token; raises what `fetch` raises."""
        with self._lock:
            now_s = self._clock()
            if self._fetching.done() and now_s >= max(self._refresh_at_s, self._next_fetch_s):
                self._fetching = Future()
                self._fetching.set_running_or_notify_cancel()  # no waiter can cancel it now
                threading.Thread(target=self._refresh, name="token", daemon=True).start()
            if now_s < self._usable_until_s:
                return self._token
            fetching = self._fetching
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(asyncio.wrap_future(fetching), FETCH_S)
        if not fetching.done():
            raise LoginUnavailableError(f"no token within {FETCH_S:g} s")
        if (error := self._error) is not None:
            raise type(error)(*error.args)  # a shared one would collect everybody's tracebacks
        return self._token

    def forget(self, token: str) -> None:
        """Fetch another: this one may have been revoked, or signed with a retired key."""
        with self._lock:
            if token == self._token:
                self._refresh_at_s = self._usable_until_s = -math.inf

    def _refresh(self) -> None:
        began_s = self._clock()
        try:
            token = self._fetch()
        except errors.KafkaError as error:
            if str(error) != str(self._error):
                log.warning("kafka.no_token", error=str(error))
            self._error = error
        except BaseException as error:  # a bug: waiters must not go on with a stale token
            self._error = LoginRefusedError(f"no token: {type(error).__name__}")
            raise
        else:
            with self._lock:
                self._token, self._error = token.value, None
                self._refresh_at_s = began_s + REFRESH_SHARE * token.lifetime_s
                self._usable_until_s = began_s + USABLE_SHARE * token.lifetime_s
        finally:
            self._next_fetch_s = self._clock() + FETCH_INTERVAL_S
            self._fetching.set_result(None)


class OAuthExchange:
    """The client's side of RFC 7628; aiokafka's takes the broker's refusal for a success."""

    def __init__(self, tokens: Tokens) -> None:
        self._tokens = tokens
        self._token = ""

    async def step(self, challenge: bytes | None) -> tuple[bytes, bool] | None:
        """Return the next message and that it gets an answer, or None at the end."""
        if challenge is None:
            self._token = await self._tokens.token()
            fields = {"auth": f"Bearer {self._token}", **self._tokens.extensions()}
            pairs = "".join(f"{name}={value}\x01" for name, value in fields.items())
            return f"n,,\x01{pairs}\x01".encode(), True
        if challenge:
            self._tokens.forget(self._token)
            answer = challenge.decode(errors="replace").replace(self._token, "***")[:200]
            raise errors.SaslAuthenticationFailed(
                f"the broker refused our token: {answer}; check its audience, issuer and expiry"
            )
        return None
