"""`dwcp erase`: let nobody read any more what belongs to a subject."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from functools import partial
from http import HTTPStatus
from typing import Any, Final

import click

from dwcp.cli.client import asks_node
from dwcp.cli.erase_report import print_erasure, print_id_forms, print_remains, unbounded_keys
from dwcp.cli.output import FAILED, console, emit_json
from dwcp.client.http import NodeAccess, get_json, get_lines, post_json
from schemas.errors import NodeError
from streams import topics
from streams.cleanup_times import latest_s

_POLL_S: Final = 0.5
_WAIT_S_MAX: Final = 1e9  # a node takes no `inf`


@click.command(
    epilog="""\b
Examples:
  dwcp erase patients/17
  dwcp erase patients/17 --dry-run     # only report what remains
  dwcp erase patients/17 --wait-s 600 --json
"""
)
@click.argument("subject")
@click.option(
    "--wait-s",
    type=click.FloatRange(min=0),
    default=30.0,
    show_default=True,
    help="Seconds to wait for other regions to confirm.",
)
@click.option(
    "--search-s",
    type=click.IntRange(1, 86_400),
    default=300,
    show_default=True,
    help="Seconds that each region may search for readable data.",
)
@click.option("--dry-run", is_flag=True, help="Erase nothing; only report what Kafka holds.")
@asks_node
def erase(  # noqa: PLR0913 - its options
    subject: str,
    wait_s: float,
    search_s: int,
    url: str,
    access: NodeAccess,
    *,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Delete SUBJECT's entities, keys and locks, and destroy its encryption keys in all regions.

    SUBJECT is an id such as patients/17. The request is stored, and each region carries it out,
    also one that is away now. Each then searches its topics for unencrypted data.

    Exit code 1: readable data remains, a search did not finish, a region has not confirmed, or a
    topic may keep the destroyed keys for ever.
    With --dry-run: readable data or an encryption key remains, or a search did not finish.
    In both cases also if SUBJECT names a table, but cannot be the id of one of its rows.
    """
    if dry_run:
        _report_remains(subject, search_s, url, access, as_json=as_json)
        return
    id_forms = _id_forms(subject, url, access)
    found = asyncio.run(_request(subject, url, access)) | {"id_forms": id_forms}
    with console.status("waiting for all regions, and searching them for readable data"):
        found = asyncio.run(_follow(found, wait_s, search_s, url, access))
    # Confirmations include the keys that only other nodes can read.
    is_confirmed = bool(found["regions"]) and not found["waiting"]
    unread = 0 if is_confirmed else found["unread"]
    if as_json:
        emit_json(found)
    else:
        print_erasure(found, is_pending=asyncio.run(_is_pending_here(found, url, access)))
        print_id_forms(found)
    failures = ("left", "waiting", "readable", "unsearched", "id_forms")
    if unread or unbounded_keys(found) or any(found[key] for key in failures):
        raise SystemExit(FAILED)


def _id_forms(subject: str, url: str, access: NodeAccess) -> list[str]:
    from dwcp.client.table_subjects import unmatched_forms  # noqa: PLC0415 - `--help` stays fast

    return asyncio.run(unmatched_forms(subject, url, access))


def _report_remains(
    subject: str, search_s: int, url: str, access: NodeAccess, *, as_json: bool
) -> None:
    with console.status("searching all regions"):
        remains = asyncio.run(_search(subject, {"search_s": str(search_s)}, url, access))
    report = {"subject": subject, "dry_run": True, **remains}
    report["id_forms"] = _id_forms(subject, url, access)
    if as_json:
        emit_json(report)
    else:
        console.print(f"{subject}: dry run, nothing was erased")
        print_remains(report)
        print_id_forms(report)
    failures = ("readable", "unsearched", "stored_keys", "unsearched_keys", "id_forms")
    if any(report[key] for key in failures):
        raise SystemExit(FAILED)


async def _request(subject: str, url: str, access: NodeAccess) -> dict[str, Any]:
    """Count the subject's entities, and store the request."""
    send = partial(post_json, url, "/keys/destroy", {"subject": subject, "erase": True}, access)
    try:
        entities = await _entities(subject, {"expired": "true"}, url, access)
    except NodeError as error:
        if error.status == HTTPStatus.UNAUTHORIZED:
            await send()  # the audit log records no refused read, but it does this refusal
        raise
    answer = await send()
    if "request" not in answer:  # a load balancer has chosen another node
        raise NodeError(f"{url} only mirrors: erase {subject} at a node of `dwcp start`")
    return {**answer, "entities": len(entities), "token": ""}


async def _follow(
    found: dict[str, Any], wait_s: float, search_s: int, url: str, access: NodeAccess
) -> dict[str, Any]:
    """Add the regions that have not confirmed, and all that remains."""
    subject = found["subject"]
    deadline_s = time.monotonic() + wait_s
    params = {
        "search_s": str(search_s),
        "request": found["request"],
        "wait_s": str(min(wait_s, _WAIT_S_MAX)),
    }
    try:
        remains = await _search(subject, params, url, access)
    except NodeError as error:  # the erasure goes on, and must still be reported
        remains = {"readable": [], "stored_keys": [], "unsearched_keys": []}
        remains["unsearched"] = [_unsearched(str(error))]
    report = {"regions": [], **found, **remains}
    regions = report["regions"]
    waiting = [row["region"] for row in regions if row["stage"] != "confirmed"]
    if not (regions or report["unsearched"]):
        report["unsearched"] = [_unsearched("the node that answered only mirrors")]
    left = []
    try:
        left = await _entities(subject, {"merged": "true"}, url, access)
        if regions and not waiting and found["keys"]:
            behind = partial(_lagging_copies, found["offset"], url, access)
            waiting = await _until_none(behind, deadline_s)
    except NodeError as error:
        report["unsearched"].append(_unsearched(str(error)))
    return {**report, **_totals(report), "waiting": waiting, "left": left}


def _totals(report: dict[str, Any]) -> dict[str, int | None]:
    """Return what the regions have deleted as far as they tell, and when their changes expire."""
    totals: dict[str, int | None] = {}
    for name in ("consensus_keys", "locks"):
        counts = [row[name] for row in report["regions"] if row[name] is not None]
        totals[name] = sum(counts) if counts else None
    changes = (row for row in report["readable"] if row["topic"] in topics.OF_CHANGES)
    times_s = (row["gone_by_s"] for row in changes)
    return totals | {"gone_by_s": latest_s([report["gone_by_s"], *times_s])}


async def _is_pending_here(report: dict[str, Any], url: str, access: NodeAccess) -> bool:
    """Tell whether the region that we have asked may not have deleted its entities yet."""
    working = [row["region"] for row in report["regions"] if row["stage"] == "working"]
    try:
        return bool(working) and (await get_json(url, "/federation", access))["region"] in working
    except NodeError:
        return True


async def _search(
    subject: str, params: dict[str, str], url: str, access: NodeAccess
) -> dict[str, Any]:
    lines = get_lines(url, "/keys/remains", {"subject": subject, **params}, access)
    (result,) = [line async for line in lines]
    return result


def _unsearched(reason: str) -> dict[str, str | None]:
    return {"region": None, "topic": None, "reason": reason}


async def _lagging_copies(offset: int, url: str, access: NodeAccess) -> list[str]:
    """Return the regions whose running mirror of our keys has yet to overwrite destroyed ones."""
    try:
        rows = (await get_json(url, "/mirror", access))["topics"]
    except NodeError as error:
        if error.answered_reason == "ModuleOff":
            return []
        raise
    region = (await get_json(url, "/federation", access))["region"]
    return sorted(
        row["to"]
        for row in rows
        if (row["topic"], row["from"], row["state"]) == ("dwcp.keys", region, "up")
        and (copied := row["partitions"]["0"]["offset"]) is not None
        and copied < offset
    )


async def _until_none(ask: Callable[[], Awaitable[list[str]]], deadline_s: float) -> list[str]:
    while True:
        waiting = await ask()
        if not waiting or time.monotonic() > deadline_s:
            return waiting
        await asyncio.sleep(_POLL_S)


async def _entities(
    subject: str, params: dict[str, str], url: str, access: NodeAccess
) -> list[dict[str, Any]]:
    lines = get_lines(url, "/state", {"prefix": subject, **params}, access)
    return [one async for one in lines if f"{one['entity']}/".startswith(f"{subject}/")]
