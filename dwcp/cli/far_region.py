"""Says where to run a command that needs the HTTP port of a region which only dials out."""

import asyncio
import contextlib
import functools
from collections.abc import Callable, Mapping
from typing import Any, Final

from dwcp.cli.client import named_url
from dwcp.client.http import NodeAccess, get_json
from schemas.addresses import DIALS_IN
from schemas.errors import ConfigError, NodeError

ASK_S: Final = 3.0
_URL_OPTIONS: Final = {"source": "source_url", "target": "url"}


def explains_far_region(command: Callable[..., None]) -> Callable[..., None]:
    """Wrap a command with --from and --to. If one of them is out of reach, the other tells why."""

    @functools.wraps(command)
    def explained(**options: Any) -> None:
        try:
            command(**options)
        except (NodeError, ConfigError) as error:
            if _is_about_reach(error) and (far := asyncio.run(_far_region(options))):
                raise NodeError(
                    f"{error}\n{far} only dials out, and this command needs its HTTP port, which "
                    f"no link carries: run it in {far}",
                    may_be_done=isinstance(error, NodeError) and error.may_be_done,
                ) from error
            raise

    return explained


def _is_about_reach(error: NodeError | ConfigError) -> bool:
    if isinstance(error, NodeError):
        return error.status is None
    return error.field == "region" or (error.field, error.value) == ("--source-url", None)


async def _far_region(options: Mapping[str, Any]) -> str:
    """Return the one of both regions that does not answer, if the other has marked it."""
    urls = {options[region]: options[url] for region, url in _URL_OPTIONS.items()}
    asked = (_dialling_in(region, url, options["access"]) for region, url in urls.items())
    marks = dict(zip(urls, await asyncio.gather(*asked), strict=True))
    marked = {region for peers in marks.values() for region in peers or ()}
    return next((region for region in marks if marks[region] is None and region in marked), "")


async def _dialling_in(region: str, url: str | None, access: NodeAccess) -> list[str] | None:
    """Return the peers that dial in to a region; None if it does not tell."""
    with contextlib.suppress(NodeError, ConfigError, TimeoutError):
        async with asyncio.timeout(ASK_S):
            answer = await get_json(url or named_url(region), "/federation", access)
        return [peer["region"] for peer in answer["peers"] if DIALS_IN in peer["addresses"]]
    return None
