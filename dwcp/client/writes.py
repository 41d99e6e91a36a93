"""Writes changes through a node, and retries under an idempotency key."""

import asyncio
import uuid
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Any, Final

from dwcp.client.http import NodeAccess, post_json
from schemas.errors import InvalidChangeError, NodeError

RETRY_S: Final = 60.0  # outlasts the replacement of a killed node
_PAUSE_S: Final = (0.1, 2.0)  # at first, and at most
_TEMPORARY: Final = (429, 502, 503, 504)
_PASSING: Final = ("PartitionNotHeld", "TooManyRequests", "TooManyConnections")
_ONLY_WITH_KEY: Final = ("PartitionNotHeld", "NotYet", "TooManyIdempotencyKeys")


async def write_changes(
    url: str,
    changes: Sequence[Mapping[str, Any]],
    access: NodeAccess,
    *,
    key: str | None = None,
    condition: Mapping[str, str] | None = None,
) -> dict[str, Any]:
    """POST changes to `/state`; each is stored at most once.

    Without a `key` or a `condition` (its headers), a node that cannot honour a key gets one attempt
    without it.

    Raises:
        NodeError: They are refused, or not acknowledged within `RETRY_S`.
    """
    is_optional = key is None and not condition
    key = str(uuid.uuid4()) if key is None else key
    headers = {"Idempotency-Key": key, **(condition or {})}
    for name, value in headers.items():
        if not (value.isascii() and value.isprintable()):
            raise InvalidChangeError(name, value, "give printable ASCII characters")
    # Release 0.3.0 would ignore the headers, but refuses this field.
    body = {"changes": [{**change, "guarded": True} for change in changes]}
    loop = asyncio.get_running_loop()
    deadline_s, pause_s, may_be_stored = loop.time() + RETRY_S, _PAUSE_S[0], False
    while True:
        try:
            return await post_json(url, "/state", body, access, headers)
        except NodeError as error:
            failure = error
        may_be_stored |= failure.may_be_done
        is_temporary = failure.status is None or failure.status in _TEMPORARY
        is_retried = is_temporary if may_be_stored else failure.answered_reason in _PASSING
        if not is_retried or loop.time() + pause_s > deadline_s:
            break
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, _PAUSE_S[1])
    is_too_old = failure.status == HTTPStatus.BAD_REQUEST and "/state: guarded = " in str(failure)
    is_foreign = not failure.answered_reason  # a gateway cannot know what the node has stored
    if may_be_stored and (is_temporary or is_too_old or is_foreign):
        text = f"{failure}. It may be stored: repeat it with the idempotency key {key}"
        raise NodeError(text, may_be_done=True) from failure
    if is_optional and (is_too_old or failure.answered_reason in _ONLY_WITH_KEY):
        return await post_json(url, "/state", {"changes": changes}, access)
    if is_too_old:
        raise NodeError(f"{url} cannot honour a key or condition: upgrade its region") from failure
    raise failure
