"""Whether the region's other nodes take this node's calls, as far as TLS and tokens decide that.

Each check opens a new connection, because an open one outlives the certificates that made it. A
node that does not answer at all is the consumer group's matter.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterator, Sequence
from http import HTTPStatus
from typing import Final

import aiohttp

from connectors.retries import Retries
from connectors.urls import exact_url
from streams.monitoring.problems import NODE, Problem, ProblemKind, Severity
from streams.ownership.assignment import Owner
from streams.web.api.node import ASSIGNMENT, LOG_IN
from streams.web.server.credentials import Right
from streams.web.server.forwarding import KNOWN_S, Neighbours

INTERVAL_S: Final = 10.0
_REFUSALS: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN)


class SiblingProbe:
    """Calls each other node of the region from time to time.

    Args:
        takes_certificates: Whether clients may write here without a token. Forwarding needs one.
    """

    def __init__(self, *, takes_certificates: bool) -> None:
        self._takes_certificates = takes_certificates
        self._refusals: dict[Owner, Problem] = {}

    def problems(self) -> Iterator[Problem]:
        """Name the nodes that refused their last check."""
        yield from self._refusals.values()

    async def run(self, ours: Neighbours, siblings: Callable[[], Sequence[Owner]]) -> None:
        """Check until cancelled."""

        async def check_all() -> None:
            present = siblings()
            self._refusals = {
                sibling: problem
                for sibling, problem in self._refusals.items()
                if sibling in present
            }
            await asyncio.gather(*(self._check(ours, sibling) for sibling in present))

        retries = Retries("siblings.unchecked", on=Exception)
        await retries.repeat(check_all, INTERVAL_S, waits_first=True)

    async def _check(self, ours: Neighbours, sibling: Owner) -> None:
        # Silence leaves the last verdict, and a token that cannot be sent has its own problem.
        with contextlib.suppress(aiohttp.ClientError, TimeoutError, ValueError):
            if problem := await self._refusal(ours, sibling):
                self._refusals[sibling] = problem
            else:
                self._refusals.pop(sibling, None)

    async def _refusal(self, ours: Neighbours, sibling: Owner) -> Problem | None:
        try:
            right = await self._lacking_right(ours, sibling.url)
        except aiohttp.ClientSSLError as error:
            reason = f"TLS fails: {error.__cause__ or error}"
            remedy = (
                "web.tls.ca must hold that node's CA, and its certificate must name the host of "
                "its web.advertise"
            )
        else:
            if right is None:
                return None
            setting = f"web.{right.value}_token"
            has_token = (ours.token if right is Right.READ else ours.write_token)() is not None
            reason = f"it refuses our {setting}" if has_token else f"this node has no {setting}"
            remedy = f"give all nodes of this region the same {setting}"
        cause = f"requests cannot be forwarded to {sibling.node} at {sibling.url}: {reason}"
        return Problem(NODE, ProblemKind.FORWARDING_REFUSED, Severity.DEGRADED, cause, remedy)

    async def _lacking_right(self, ours: Neighbours, url: str) -> Right | None:
        read_token, write_token = ours.token(), ours.write_token()
        async with aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=ours.context() or True),
            timeout=aiohttp.ClientTimeout(total=KNOWN_S),
        ) as session:
            if read_token is None and self._takes_certificates:
                return Right.READ
            if read_token is not None:
                headers = {"Authorization": f"Bearer {read_token}"}
                target = exact_url(url + ASSIGNMENT.path)
                async with session.get(target, headers=headers, allow_redirects=False) as answer:
                    await answer.read()
                if answer.status in _REFUSALS:
                    return Right.READ
            if write_token is None:
                return Right.WRITE if self._takes_certificates else None
            # A login tells a token's permissions, and changes nothing.
            target, login = exact_url(url + LOG_IN.path), {"token": write_token}
            async with session.post(target, json=login, allow_redirects=False) as answer:
                if answer.status in _REFUSALS:
                    return Right.WRITE
                answer.raise_for_status()
                rights = (await answer.json())["rights"]
            return None if Right.WRITE.value in rights else Right.WRITE
