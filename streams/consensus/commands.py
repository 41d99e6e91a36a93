"""Turns a client's write into a command and back, and explains refusals. Pure."""

import json
from typing import Any, Final

from schemas.changes import dump_value
from schemas.errors import InvalidChangeError
from streams.consensus.machine import Answer, Command

VALUE_CHARS_MAX: Final = 256 << 10
NUMBER_MAX: Final = (1 << 53) - 1  # what JSON numbers are good for everywhere
_FIELDS: Final = ("value", "add", "renew", "expected", "ttl_ms", "session", "sequence")


def command_of(key: str, body: Any) -> Command:
    """Return the command that a write asks for; raises InvalidChangeError."""
    if not isinstance(body, dict):
        raise InvalidChangeError("body", body, "send an object")
    for name, value in body.items():
        if name not in _FIELDS:
            raise InvalidChangeError(name, value, f"known are {', '.join(_FIELDS)}")
        # The group takes a sequence of 0 for one that it has answered, and a lease of 0 for none.
        is_counted = name == "sequence" or (name == "ttl_ms" and "renew" in body)
        least = -NUMBER_MAX if name == "add" else int(is_counted)
        is_number = type(value) is int and least <= value <= NUMBER_MAX
        if name != "value" and not is_number and (name, value) != ("expected", None):
            raise InvalidChangeError(
                name, value, f"write a whole number from {least} to {NUMBER_MAX}"
            )
    for name, other in (("session", "sequence"), ("renew", "ttl_ms")):
        if name in body and other not in body:
            raise InvalidChangeError(other, None, f"{name} needs it: a whole number above 0")
    operations = body.keys() & {"value", "add", "renew"}
    if len(operations) != 1:
        raise InvalidChangeError("body", body, "give one of value, add and renew")
    (operation,) = operations
    content = body[operation]
    common = {name: body[name] for name in ("ttl_ms", "session", "sequence") if name in body}
    if operation == "renew":
        return Command("renew", key, expected=content, **common)
    value = None if content is None else dump_value(operation, content)
    if value is not None and len(value) > VALUE_CHARS_MAX:
        size = f"{len(value):,} characters"
        raise InvalidChangeError(operation, size, "store large values in /state")
    named = "put" if operation == "value" else "add"
    return Command(named, key, value, body.get("expected"), **common)


def warnings_of(write: Command) -> list[str]:
    """Return what a write relies on in vain. Released programs do, so it is not refused."""
    if write.session or not write.sequence:
        return []
    remedy = "send it with the session from POST /sessions/KEY-SPACE"
    return [f"sequence = {write.sequence}: without a session, a retry is applied again; {remedy}"]


def explained(key: str, answer: Answer) -> str:
    """Return a refusal in words."""
    texts = {
        "Conflict": f"{key} has version {answer.version}",
        "NotANumber": f"{key} holds no whole number, or the sum is too large",
        "Full": "the consensus group is full: delete keys (`dwcp kv get --prefix` lists them), or "
        "store large values in /state",
        "SessionExpired": "open another session",
        "SequencePassed": "the session has sent a later command: use a higher sequence number",
    }
    return texts.get(answer.refusal, answer.refusal)  # a newer leader may know more


def body_of(command: Command) -> dict[str, Any] | None:
    """Return the write from which `command_of` makes a command; None for a read."""
    if command.operation == "get":
        return None
    numbers = {"ttl_ms": command.ttl_ms, "session": command.session, "sequence": command.sequence}
    given = {name: number for name, number in numbers.items() if number}
    if command.operation == "renew":
        return {"renew": command.expected, **given}
    field = "value" if command.operation == "put" else "add"
    return {field: json.loads(command.value or "null"), "expected": command.expected, **given}
