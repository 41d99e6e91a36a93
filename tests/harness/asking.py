"""Wait for running nodes to show something, at a pace that leaves them time to get there."""

import json

from dwcp.client.http import NodeAccess, get_json
from dwcp.client.writes import write_changes
from schemas.errors import NodeError
from tests.harness.waiting import pause_s, until

WAIT_S = 120  # only ends a hang
PACE_S = 0.2
_NO_TOKEN = NodeAccess()


async def eventually(predicate, what, refusals=NodeError):
    """Like `until`, for nodes that may refuse requests, as during a rebalance."""
    last_error = None

    async def holds():
        nonlocal last_error
        try:
            if await predicate():
                return True
        except refusals as error:
            last_error = error
        await pause_s(PACE_S)
        return False

    try:
        await until(holds, WAIT_S, what)
    except TimeoutError as timeout:
        raise timeout from last_error


async def shown(url, path, holds, access=_NO_TOKEN, refusals=()):
    """Return the first answer to a GET for which `holds` is true."""
    answers = []

    async def is_shown():
        answers[:] = [await get_json(url, path, access)]
        return holds(answers[0])

    try:
        await eventually(is_shown, url + path, refusals)
    except TimeoutError as timeout:
        timeout.add_note(f"The last answer: {answers}")
        raise
    return answers[0]


async def until_document(region, entity, expected):
    """Compare as text, in which 4 and 4.0 differ."""

    def is_expected(answer):
        texts = {json.dumps(value, sort_keys=True) for value in (answer["document"], expected)}
        return len(texts) == 1

    await shown(region.url, f"/state/{entity}", is_expected, refusals=NodeError)


async def increment(url, entity):
    """Add 1 to `n` by a read and a conditional put, again after each lost race."""

    async def is_written():
        read = await get_json(url, f"/state/{entity}")
        change = {"entity": entity, "document": {"n": read["document"]["n"] + 1}}
        return await write_changes(url, [change], _NO_TOKEN, condition={"If-Match": read["etag"]})

    await eventually(is_written, f"an increment of {entity}")
