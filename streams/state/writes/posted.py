"""Turns changes as their writer sent them into a well-formed request. Pure."""

from collections.abc import Sequence
from typing import Any, Final

from schemas.errors import InvalidChangeError
from schemas.event_times import EVENT_TIME, check_timed_deltas, event_stamp
from schemas.partitioning import partition_of
from schemas.tokens import read_tokens, write_token
from schemas.written_changes import Content, Dump, check_form
from streams.state.writes.requests import Change, Guards, WriteRequest

GUARDED: Final = "guarded"
"""A field of a change that announces a key or condition, in case a proxy drops the header."""


def request_of(
    posted: Sequence[Any],
    guards: Guards,
    tokens: Sequence[object],
    dump: Dump,
    partition_count: int,
) -> WriteRequest:
    """Check changes and encode their content. `tokens` become part of each change's own.

    Raises:
        InvalidChangeError: One is not well-formed, or does not go with the guards.
    """
    if guards.if_match and guards.if_none_match:
        raise InvalidChangeError("If-Match", guards.if_match, "give it or If-None-Match")
    if (condition := guards.if_match or guards.if_none_match) and len(posted) > 1:
        name = "If-Match" if guards.if_match else "If-None-Match"
        raise InvalidChangeError(name, condition, "send one change with a condition")
    common = read_tokens(tokens, partition_count) if tokens else {}
    common_text = write_token(common) if common else ""
    changes = []
    for written in posted:
        if type(written) is dict and GUARDED in written:
            _take_guarded(written, guards)
        content = _checked_content(written, dump)
        token = common
        if own_text := written.get("token"):
            token = read_tokens([*tokens, own_text], partition_count)
            written["token"] = write_token(token)
        elif common:
            written["token"] = common_text
        entity_id = written["entity"]
        partition = partition_of(entity_id, partition_count)
        changes.append(Change(written, entity_id, partition, content, token))
    return WriteRequest(changes, guards)


def _checked_content(written: Any, dump: Dump) -> Content:
    """Check a change, which unlike one in `dwcp.state` may have its event's time."""
    if type(written) is not dict or EVENT_TIME not in written:
        check_form(written)
        return Content.of(written, dump)
    event_stamp(written[EVENT_TIME])
    untimed = {name: value for name, value in written.items() if name != EVENT_TIME}
    content = _checked_content(untimed, dump)
    check_timed_deltas(content.deltas)
    return content


def _take_guarded(written: dict[str, Any], guards: Guards) -> None:
    """Remove the field; raise `InvalidChangeError` if the headers that it announces were lost."""
    is_guarded = written.pop(GUARDED)
    if not isinstance(is_guarded, bool):
        raise InvalidChangeError(GUARDED, is_guarded, "give true, or leave it out")
    if is_guarded and not guards.needs_owner:
        headers = "Idempotency-Key, If-Match, If-None-Match"
        remedy = f"send one of the headers {headers}, and let proxies pass it on"
        raise InvalidChangeError(GUARDED, is_guarded, remedy)
