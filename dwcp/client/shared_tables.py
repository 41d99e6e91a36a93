"""Changes a region's shared tables through one of its nodes, and waits for their backlog."""

import asyncio
import math
from collections.abc import Callable
from http import HTTPStatus
from typing import Any, Final

from connectors.timing import now_s
from dwcp.client.http import NodeAccess, connected, get_json
from dwcp.client.shared import Request
from schemas.errors import NodeError
from streams.state.tables.overview import TableRow, TableState, obstacles

POLL_S: Final = 0.25
DROP_POLL_S: Final = 2.0  # each request is audited
DROP_PATIENCE_S: Final = 120.0  # while all regions answer; emptying an output shows no progress
PATIENCE_S: Final = 20.0  # with trouble and no progress; a rebalance or an election passes sooner


async def change_table(
    url: str, path: str, body: dict[str, Any], access: NodeAccess, *, is_dry_run: bool
) -> dict[str, Any]:
    """POST to a route of tables; raises `NodeError`."""
    params = {"dry_run": "true"} if is_dry_run else {}
    try:
        async with connected(url, path, access) as node:
            return await node.ask(Request(path, body, params))
    except NodeError as error:
        if error.status == HTTPStatus.NOT_FOUND and error.answered_reason == "NotFound":
            raise NodeError(f"{url} is too old for tables: upgrade its region's nodes") from error
        raise


async def check_may_read(url: str, access: NodeAccess) -> None:
    """Fail before a change whose progress could not be read; raises `NodeError`."""
    await get_json(url, "/federation", access)


async def left_out_rows(
    url: str, topic: str, limit: int, access: NodeAccess
) -> list[dict[str, str]]:
    """Return the first rows of a table that cannot be published; raises `NodeError`."""
    request = Request("/tables/left-out", params={"topic": topic, "limit": str(limit)})
    async with connected(url, request.path, access) as node:
        return [*(await node.ask(request))["rows"]]


async def until_loaded(
    url: str, topic: str, access: NodeAccess, on_progress: Callable[[TableRow], None]
) -> TableRow:
    """Wait until all that a table's input holds now is published, or trouble prevents that.

    The lag of a busy input never reaches zero, so the ages in a table's row decide.

    Raises:
        NodeError: The node does not answer, or the table was removed meanwhile.
    """
    began_s = moved_s = now_s()
    loaded_s, progress = math.inf, None
    async with connected(url, "/tables", access, retry_s=PATIENCE_S) as node:
        while True:
            asked_s = now_s()
            rows: list[TableRow] = (await node.ask(Request("/tables")))["tables"]
            row = next((one for one in rows if one["topic"] == topic), None)
            if row is None:
                raise NodeError(f"the table {topic} was removed while it loaded")
            on_progress(row)
            if _is_within(row["output_behind_s"], asked_s - loaded_s) and not _awaits_schema(row):
                return row
            if row["is_loading"] is False or _is_within(row["loaded_age_s"], asked_s - began_s):
                loaded_s = min(loaded_s, now_s())
            if not obstacles(row) or progress != _progress_of(row):
                moved_s, progress = now_s(), _progress_of(row)
            if row["state"] == TableState.REFUSED or now_s() > moved_s + PATIENCE_S:
                return row
            await asyncio.sleep(POLL_S)


async def until_dropped(
    url: str, topic: str, access: NodeAccess, on_progress: Callable[[dict[str, Any]], None]
) -> dict[str, Any]:
    """Repeat a drop until it is finished or makes no progress; raises `NodeError`."""
    moved_s, progress = now_s(), None
    while True:
        answer = await change_table(url, "/tables/drop", {"topic": topic}, access, is_dry_run=False)
        left = [region["rows_left"] for region in answer["regions"]]
        if left and left != progress:
            moved_s, progress = now_s(), left
        patience_s = DROP_PATIENCE_S if left else PATIENCE_S
        if answer["is_dropped"] or now_s() > moved_s + patience_s:
            return answer
        on_progress(answer)
        await asyncio.sleep(DROP_POLL_S)


def _is_within(age_s: float | None, limit_s: float) -> bool:
    return age_s is not None and age_s <= limit_s


def _awaits_schema(row: TableRow) -> bool:
    """Rows that are left out become trouble only if their schema does not come in a moment."""
    return row["left_out"] > 0 and not obstacles(row)


def _progress_of(row: TableRow) -> tuple[int | None, int]:
    lag, size = row["lag"], row["input_size"]
    return None if lag is None or size is None else size - lag, row["written"]
