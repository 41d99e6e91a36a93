"""Writes changes through a node, and retries under an idempotency key."""

import uuid
from collections.abc import Mapping, Sequence
from typing import Any, Final

from dwcp.client.http import NodeAccess, connected, node_error
from dwcp.client.shared import KEY_OBSTACLES, ClientError, Request, post_guarded
from schemas.errors import InvalidChangeError, NodeError

RETRY_S: Final = 60.0  # outlasts the replacement of a killed node
# A person waits for a command, so it reports these at once, unless the write may be stored.
_REPORTED: Final = (*KEY_OBSTACLES, "Unavailable", "LogUnavailable")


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
    headers = {} if key is None else {"Idempotency-Key": key}
    headers.update(condition or {})
    for name, value in headers.items():
        if not (value.isascii() and value.isprintable()):
            raise InvalidChangeError(name, value, "give printable ASCII characters")
    key = str(uuid.uuid4()) if key is None else key
    write = Request(
        "/state", {"changes": changes}, headers=headers, gives_up_on=_REPORTED, waits_for_node=False
    )
    async with connected(url, write.path, access, RETRY_S) as node:
        try:
            return await post_guarded(node, write, key, obstacles=("PartitionNotHeld",))
        except ClientError as error:
            if not error.is_outcome_unknown:
                raise
            failure = node_error(url, write.path, error)
            text = f"{failure}. It may be stored: repeat it with the idempotency key {key}"
            raise NodeError(text, may_be_done=True) from error
