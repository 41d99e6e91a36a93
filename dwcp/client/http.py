"""Talks to a node's HTTP API."""

import asyncio
import getpass
import json
import os
import socket
import ssl
from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

import aiohttp

from connectors.json_lines import WITH_END_MARKER, read_lines
from connectors.urls import exact_url, path_headers
from dwcp.client.answers import parse_answer, parse_refusal, redirect_guard
from dwcp.client.shared import Credentials, Nodes
from schemas.errors import ConfigError, NodeError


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
        return {"Authorization": f"Bearer {token}"} if token else {}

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
            shown = ", ".join(str(path) for path in (self.ca, self.cert, self.key) if path)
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
        self._contexts = {url: access.at(url).context() for url in urls if url.startswith("https:")}

    def credentials(self, url: str, *, is_write: bool) -> Credentials:
        """See `Nodes`."""
        token = self._access.at(url).headers("POST" if is_write else "GET")
        return Credentials({"From": self._user, **token}, self._contexts.get(url))


_NOTHING: Final = NodeAccess()
STATUS_S: Final = 5.0
REDIRECTS_AS_GET: Final = (HTTPStatus.MOVED_PERMANENTLY, HTTPStatus.FOUND, HTTPStatus.SEE_OTHER)
_FILTERS: Final = {
    "/state": ("where", "limit", "after"),
    "/watch": ("where", "type"),
}  # since 0.4.0


async def get_json(url: str, path: str, access: NodeAccess = _NOTHING) -> dict[str, Any]:
    """GET one JSON object.

    Raises:
        NodeError: The node cannot be reached or answers with an error.
    """
    return await _ask("GET", url, path, None, access)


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


async def post_json(
    url: str,
    path: str,
    value: dict[str, Any],
    access: NodeAccess = _NOTHING,
    headers: Mapping[str, str] | None = None,
) -> dict[str, Any]:
    """POST one JSON object; see `get_json`."""
    return await _ask("POST", url, path, value, access, headers)


async def get_text(url: str, path: str, access: NodeAccess = _NOTHING) -> str:
    """GET any text; see `get_json`."""
    return await _ask_text("GET", url, path, None, access)


async def _ask(
    method: str,
    url: str,
    path: str,
    value: dict[str, Any] | None,
    access: NodeAccess,
    headers: Mapping[str, str] | None = None,
) -> dict[str, Any]:
    text = await _ask_text(method, url, path, value, access, headers)
    try:
        return parse_answer(path, text)
    except ValueError as error:
        raise _silent(url, error) from error


async def _ask_text(
    method: str,
    url: str,
    path: str,
    value: dict[str, Any] | None,
    access: NodeAccess,
    headers: Mapping[str, str] | None = None,
) -> str:
    headers = {**(headers or {}), **path_headers(path)}
    async with _session(access, url, method) as session:
        try:
            target = exact_url(url.rstrip("/") + path)
            async with session.request(method, target, json=value, headers=headers) as answer:
                await _raise_for_status(url, path, answer)
                return await answer.text()
        except (aiohttp.ClientError, TimeoutError, ValueError) as error:
            raise _silent(url, error) from error


async def _raise_for_status(url: str, path: str, answer: aiohttp.ClientResponse) -> None:
    if answer.status < HTTPStatus.MULTIPLE_CHOICES:
        return
    text = await answer.text(errors="replace")
    refusal = parse_refusal(text)
    if refusal is None:
        raise _silent(url, ValueError(f"HTTP {answer.status}: {text!r:.200}"), answer.status)
    reason = refusal["error"]["reason"]
    raise NodeError(
        f"{url.rstrip('/')}{path}: {refusal['error']['message']}",
        status=answer.status,
        answered_reason=reason,
        may_be_done=reason in ("OutcomeUnknown", "AnswerLost"),
    )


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
    method = "GET" if body is None else "POST"
    async with _session(access, url, method) as session:
        try:
            async with session.request(
                method, url.rstrip("/") + path, params=params, json=body, headers=WITH_END_MARKER
            ) as answer:
                await _raise_for_status(url, path, answer)
                is_filtered = any(params.get(name) for name in _FILTERS.get(path, ()))
                if is_filtered and "Dwcp-Filtered" not in answer.headers:
                    raise NodeError(f"{url} cannot filter or page: upgrade it")
                async for line in read_lines(answer):
                    if line.strip():
                        value = json.loads(line)
                        if "error" in value:
                            raise NodeError(f"{url}{path}: {value['error']['message']}")
                        yield value
        except (aiohttp.ClientError, TimeoutError, ValueError) as error:
            raise _silent(url, error) from error


def _silent(url: str, error: Exception, status: int | None = None) -> NodeError:
    is_absent = "//127.0.0.1:" in url and isinstance(error, aiohttp.ClientConnectorError)
    hint = " Or start regions on this machine: `dwcp up`" if is_absent else ""
    unsent = (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError, aiohttp.InvalidURL)
    text = f"{url}: {error}: is the node running?{hint}"
    return NodeError(text, status=status, may_be_done=not isinstance(error, unsent))


def user_name() -> str:
    """Return who runs this process, as the audit log shows it."""
    try:
        name = getpass.getuser()
    except (KeyError, OSError):  # a container's user may have no name
        name = str(os.getuid())
    return f"{name}@{socket.gethostname()}"


def _session(access: NodeAccess, url: str, method: str = "GET") -> aiohttp.ClientSession:
    access = access.at(url)
    headers = {"From": user_name(), **access.headers(method)}
    connector = aiohttp.TCPConnector(ssl=access.context()) if url.startswith("https:") else None
    # A document has up to 16 MiB and stands on one line.
    timeout = aiohttp.ClientTimeout(total=None, connect=5, sock_read=60)
    return aiohttp.ClientSession(
        timeout=timeout,
        read_bufsize=16 << 20,
        headers=headers,
        connector=connector,
        trace_configs=[redirect_guard()],
    )
