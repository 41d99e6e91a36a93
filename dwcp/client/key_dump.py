"""Reads and checks what `dwcp kv dump` of any release, or `dwcp kv get --prefix`, has printed."""

import io
import json
import re
from typing import Any, Final, NamedTuple

from dwcp.client.shared import LOCKS
from schemas.changes import check_text
from schemas.errors import InvalidChangeError
from schemas.text.decoding import TextError, decode_lines
from schemas.text.strict_json import parse_json
from streams.consensus.commands import command_of
from streams.consensus.numbering import EPOCHS_KEY
from streams.consensus.scopes import check_key
from streams.resources.account import ACCOUNTS

DUMP_CHARS_MAX: Final = 1 << 30
_FIELDS: Final = ("key", "value", "version", "scope", "has_lease")
_COUNT: Final = re.compile(r"[0-9,]+ keys")  # on stderr, which `kubectl exec -t` mixes in


class DumpedKey(NamedTuple):
    """A line of a dump.

    Attributes:
        chars: The room that it takes in a consensus group.
        skipped_as: Why it must not be loaded; empty if it may.
    """

    name: str
    value: Any
    chars: int
    skipped_as: str


def read_dump(stream: io.BufferedIOBase) -> list[DumpedKey]:
    """Return each key once, in the order of their names; raises TextError."""
    keys: dict[str, DumpedKey] = {}
    chars = 0
    for number, line in enumerate(decode_lines(stream), 1):
        chars += len(line)
        if chars > DUMP_CHARS_MAX:
            raise TextError(number, f"the limit is {DUMP_CHARS_MAX:,} characters; split the file")
        if not line.strip() or _COUNT.fullmatch(line.strip()):
            continue
        try:
            key = dumped_key(parse_json(line.rstrip()))
        except TextError as error:
            raise TextError(number, f"{error.cause}; a dump has one key on each line") from error
        except InvalidChangeError as error:
            raise TextError(number, str(error)) from error
        first = keys.setdefault(key.name, key)
        if first is not key and (first != key or not is_same_value(first.value, key.value)):
            raise TextError(number, f"{key.name!r} differs from an earlier line; keep one of them")
    return [keys[name] for name in sorted(keys)]


def is_same_value(left: Any, right: Any) -> bool:
    """Compare as JSON: the order of fields does not count, and `true` is not 1."""
    return json.dumps(left, sort_keys=True) == json.dumps(right, sort_keys=True)


def dumped_key(row: Any) -> DumpedKey:
    """Check one line; raises InvalidChangeError."""
    if not isinstance(row, dict) or not row.keys() >= {"key", "value"}:
        remedy = 'give {"key": ..., "value": ...}, as `dwcp kv dump` prints without --json'
        raise InvalidChangeError("content", row, remedy)
    for field in row:
        if field not in _FIELDS:  # it may be a lifetime
            raise InvalidChangeError(field[:80], row[field], "this would not be loaded: remove it")
    name, value = row["key"], row["value"]
    check_text("key", name)
    if name != EPOCHS_KEY:
        check_key(name)
    text = command_of(name, {"value": value}).value
    if text is None:
        raise InvalidChangeError("value", value, "a key cannot hold null: remove the line")
    skipped_as = _why_skipped(name, has_lease=bool(row.get("has_lease")))
    return DumpedKey(name, value, len(name) + len(text), skipped_as)


def _why_skipped(name: str, *, has_lease: bool) -> str:
    if has_lease or name.startswith(f"{LOCKS}/"):
        return "a lock or a key with a lease, which would never expire here"
    if name.startswith(ACCOUNTS):
        return "an account of resources, which only its region's nodes write"
    if name == EPOCHS_KEY:  # a dump of release 0.4.0 may have it
        return "the former log's own numbering"
    return ""
