"""Talks to a node's HTTP API: the requests of `dwcp_client`, with the errors of `schemas`."""

import asyncio
import contextlib
import getpass
import math
import os
import socket
import ssl
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Mapping,
    Sequence,
)
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final, TypeVar
from urllib.parse import quote

from connectors.embedded.host import LOOPBACK
from dwcp.client.shared import ClientError, Credentials, Nodes, Request, bearer_header, is_unsent
from schemas.addresses import lacks_brackets, url_host
from schemas.errors import ConfigError, NodeError
from transport.aio.reloaded import Reloaded


@dataclass(frozen=True, slots=True)
class NodeAccess:
    """What gets us into a node.

    Attributes:
        token: Bearer token for reads and writes, where they have none of their own.
        ca: PEM file of the authorities that its certificate may be of; None: the system's.
        cert: PEM file of our certificate, `key` of its key.
        saved: What to show instead at some nodes, by URL; a saved token goes nowhere else. `ca`
            holds there too, if it is given, and so do `read_token` and `write_token` where no
            token is saved.
        read_token: Bearer token for reads; `write_token` for writes.
    """

    token: str | None = field(default=None, repr=False)
    ca: Path | None = None
    cert: Path | None = None
    key: Path | None = None
    saved: Mapping[str, "NodeAccess"] = field(default_factory=dict)
    read_token: str | None = field(default=None, repr=False, kw_only=True)
    write_token: str | None = field(default=None, repr=False, kw_only=True)

    def __post_init__(self) -> None:
        """Strip the tokens, so that an empty one counts as none."""
        for name in ("token", "read_token", "write_token"):
            if token := getattr(self, name):
                object.__setattr__(self, name, token.strip())

    @property
    def files(self) -> list[Path]:
        """What `context` is made of."""
        return [Path(path) for path in (self.ca, self.cert, self.key) if path]

    def at(self, url: str) -> "NodeAccess":
        """Return what to show at a node."""
        found = self.saved.get(url.rstrip("/"), self)
        if not found.token:
            found = replace(
                found,
                read_token=found.read_token or self.read_token,
                write_token=found.write_token or self.write_token,
            )
        return replace(found, ca=self.ca or found.ca)

    def headers(self, method: str) -> dict[str, str]:
        """Return the header with the token for a request, if there is a token."""
        own = self.read_token if method == "GET" else self.write_token
        # A lone token is tried for both: the node may let it do both, or says what it lacks.
        token = own or self.token or self.write_token or self.read_token
        return bearer_header(token)

    def context(self) -> ssl.SSLContext:
        """Return how to encrypt.

        Raises:
            ConfigError: A file cannot be used.
        """
        try:
            context = ssl.create_default_context(cafile=self.ca)
            if self.cert is not None:
                context.load_cert_chain(self.cert, self.key, password=lambda: "")
        except (OSError, ValueError) as error:
            shown = ", ".join(map(str, self.files))
            raise ConfigError("--ca, --cert, --key", shown, f"give PEM files ({error})") from error
        return context


class NodeClient(Nodes):
    """The client's requests, with the token and certificate that `access` has for each node.

    Raises:
        ConfigError: A file of `access` cannot be used.
    """

    def __init__(
        self, urls: Sequence[str], access: NodeAccess, *, timeout_s: float, retry_s: float
    ) -> None:
        super().__init__(urls, None, None, None, timeout_s, retry_s)
        self._access = access
        self._user = user_name()
        self._contexts = {
            url: _reloaded_context(access, url) for url in urls if url.lower().startswith("https:")
        }

    def credentials(self, url: str, *, is_write: bool) -> Credentials:
        """See `Nodes`."""
        token = self._access.at(url).headers("POST" if is_write else "GET")
        context = self._contexts[url].get() if url in self._contexts else None
        return Credentials({"From": self._user, **token}, context)


def _reloaded_context(access: NodeAccess, url: str) -> Reloaded[ssl.SSLContext]:
    """A command such as `lock` may outlast a certificate or a CA."""
    return Reloaded(
        url, lambda: access.at(url).files, lambda: access.at(url).context(), is_logged=False
    )


_NOTHING: Final = NodeAccess()
STATUS_S: Final = 5.0
REDIRECTS_AS_GET: Final = (HTTPStatus.MOVED_PERMANENTLY, HTTPStatus.FOUND, HTTPStatus.SEE_OTHER)
_CONNECT_S: Final = 5.0
_SILENCE_S: Final = 60.0
_URL_SYNTAX: Final = "!$%&'()*+,/:;=?@[]"
_T = TypeVar("_T")


async def get_json(url: str, path: str, access: NodeAccess = _NOTHING) -> dict[str, Any]:
    """GET one JSON object.

    Raises:
        NodeError: The node cannot be reached or answers with an error.
    """
    async with connected(url, path, access) as node:
        return await node.ask(Request(_encoded(path)))


async def get_from_all(
    urls: Iterable[str], path: str, access: NodeAccess = _NOTHING, timeout_s: float | None = None
) -> tuple[list[dict[str, Any]], list[str]]:
    """Ask several nodes at once; return their answers, and why others gave none in time.

    Raises:
        NodeError: None of them answered.
    """
    timeout_s = timeout_s or STATUS_S

    async def ask(url: str) -> dict[str, Any]:
        try:
            async with asyncio.timeout(timeout_s):
                return await get_json(url, path, access)
        except TimeoutError as error:
            raise NodeError(f"{url}: no answer in {timeout_s:g} s") from error

    found = await asyncio.gather(*map(ask, urls), return_exceptions=True)
    for one in found:
        if isinstance(one, BaseException) and not isinstance(one, NodeError):
            raise one
    answers = [one for one in found if isinstance(one, dict)]
    silent = [str(one) for one in found if isinstance(one, NodeError)]
    if not answers:
        raise NodeError("; ".join(silent))
    return answers, silent


async def for_each(items: Iterable[_T], ask: Callable[[_T], Awaitable[None]], at_once: int) -> None:
    """Make requests for several items at a time. The first error ends all, and is raised."""
    waiting = iter(items)

    async def work() -> None:
        for item in waiting:
            await ask(item)

    try:
        async with asyncio.TaskGroup() as workers:
            for _ in range(at_once):
                workers.create_task(work())
    except ExceptionGroup as errors:
        error = errors.exceptions[0]
        raise error from error.__cause__  # `is_unsent` reads it


async def post_json(
    url: str,
    path: str,
    value: dict[str, Any],
    access: NodeAccess = _NOTHING,
    headers: Mapping[str, str] | None = None,
) -> dict[str, Any]:
    """POST one JSON object; see `get_json`."""
    async with connected(url, path, access) as node:
        return await node.ask(Request(_encoded(path), value or {}, headers=headers or {}))


async def get_text(url: str, path: str, access: NodeAccess = _NOTHING) -> str:
    """GET any text; see `get_json`."""
    async with connected(url, path, access) as node, node.stream(Request(_encoded(path))) as answer:
        return await answer.text()


async def get_lines(
    url: str,
    path: str,
    params: Mapping[str, str | Sequence[str]],
    access: NodeAccess = _NOTHING,
    body: dict[str, Any] | None = None,
) -> AsyncGenerator[dict[str, Any], None]:
    """GET JSON lines as they come; with a `body`, POST it.

    Raises:
        NodeError: As `get_json`, or the lines are cut off or end with an error.
    """
    async with (
        connected(url, path, access) as node,
        contextlib.aclosing(node.lines(Request(_encoded(path), body, params))) as lines,
    ):
        async for line in lines:
            yield line


@contextlib.asynccontextmanager
async def connected(
    url: str, path: str, access: NodeAccess, retry_s: float = 0
) -> AsyncIterator[NodeClient]:
    """Give a client for requests to one path of a node, and raise its errors as `NodeError`."""
    node = NodeClient([url], access, timeout_s=math.inf, retry_s=retry_s)
    node.connect_s, node.silence_s = _CONNECT_S, _SILENCE_S
    node.open()
    try:
        yield node
    except ClientError as error:
        raise node_error(url, path, error) from error
    finally:
        await node.close()


def node_error(url: str, path: str, error: ClientError) -> NodeError:
    """Return what the commands raise for an error of the client."""
    status = error.status or None
    if error.reason in ("InvalidToken", "ModuleOff") and not status:  # the client's own verdict
        return NodeError(str(error))
    if error.reason != "Unreachable":
        return NodeError(
            f"{url.rstrip('/')}{path}: {error}",
            status=status,
            answered_reason=error.reason if error.details else "",
            may_be_done=error.reason in ("OutcomeUnknown", "AnswerLost"),
        )
    if status in REDIRECTS_AS_GET:
        return NodeError(str(error), status=status, may_be_done=status == HTTPStatus.SEE_OTHER)
    if lacks_brackets(url):
        return NodeError(f"{url}: write an IPv6 address in brackets, as in http://[::1]:6066")
    is_absent = url.startswith(f"http://{url_host(LOOPBACK)}:") and is_unsent(error)
    hint = " Or start regions on this machine: `dwcp up`" if is_absent else ""
    text = f"{error}: is the node running?{hint}"
    return NodeError(text, status=status, may_be_done=not is_unsent(error))


def _encoded(path: str) -> str:
    """Escape what a URL cannot hold, and keep what is escaped already."""
    return quote(path, safe=_URL_SYNTAX, errors="surrogatepass")


def user_name() -> str:
    """Return who runs this process, as the audit log shows it."""
    try:
        name = getpass.getuser()
    except (KeyError, OSError):  # a container's user may have no name
        name = str(os.getuid())
    return f"{name}@{socket.gethostname()}"
