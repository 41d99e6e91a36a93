"""Posts changes under an idempotency key or a condition, so that each is stored at most once."""

from collections.abc import Collection
from dataclasses import replace
from typing import Final

from ._nodes import Json, Nodes, Request
from ._values import DwcpError

# These hold up a write with a key, as behind an open Kafka transaction, but not one without.
KEY_OBSTACLES: Final = ("NotYet", "TooManyIdempotencyKeys")


async def post_guarded(
    nodes: Nodes, write: Request, automatic_key: str | None, obstacles: Collection[str] = ()
) -> Json:
    """Return the answer to a `POST /state`.

    Args:
        nodes: Whom to ask.
        write: Its body is a change or has `changes`; its headers are the caller's own guards.
        automatic_key: Used unless the caller has a key. Without any guard of the caller's, a node
            that cannot honour it gets the write without it.
        obstacles: More reasons that say so, once the retries have ended.
    """
    write = replace(write, retries_on=("NotYet",))  # a patch waits for its partition's backlog
    assert isinstance(write.body, dict), "changes are JSON"
    guards = {"Idempotency-Key": automatic_key} if automatic_key else {}
    guards.update(write.headers)
    if not guards:
        return await nodes.ask(write)
    guarded = replace(
        write,
        body=_marked(write.body),
        headers=guards,
        is_idempotent="Idempotency-Key" in guards,
        gives_up_on=(*write.gives_up_on, *(() if write.headers else KEY_OBSTACLES)),
    )
    try:
        return await nodes.ask(guarded)
    except DwcpError as error:
        is_header_lost = str(error).startswith("guarded = ")
        is_key_in_way = is_header_lost or error.reason in (*KEY_OBSTACLES, *obstacles)
        needs_guards = write.headers or error.is_outcome_unknown
        if needs_guards or not is_key_in_way:
            raise
    return await nodes.ask(write)


def _marked(body: Json) -> Json:
    """Make a node refuse changes if a proxy has dropped their headers."""
    if "changes" in body:
        return {"changes": [{**change, "guarded": True} for change in body["changes"]]}
    return body | {"guarded": True}
