"""Checks what a request about a service log brings; each check raises InvalidChangeError."""

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from aiohttp import web

from schemas.errors import DwcpError, InvalidChangeError
from schemas.registry import Record
from streams.service_logs.index import check_batch
from streams.web.server.fields import base64_bytes, integer, known_fields, seconds

WAIT_S: Final = 10.0
WAIT_S_MAX: Final = 50.0


class Wait(NamedTuple):
    """How many of which regions have to confirm a write, and within what time."""

    regions: list[str]
    required: int
    seconds: float


def wait_of(wait: Any, wait_s: Any, regions: list[str]) -> Wait:
    """Return what `wait` and `wait_s` ask for."""
    counts = {"none": 0, "one": 1, "majority": len(regions) // 2 + 1, "all": len(regions)}
    if not isinstance(wait, str) or wait not in counts:
        raise InvalidChangeError("wait", wait, f"choose one of {', '.join(counts)}")
    if wait != "none" and not regions:
        raise InvalidChangeError("wait", wait, "name at least one other region")
    return Wait(regions, counts[wait], seconds("wait_s", wait_s, WAIT_S_MAX))


def wait_s_in_query(request: web.Request, default: float) -> float:
    """Return the parameter `wait_s`, which may be 0."""
    text = request.query.get("wait_s", str(default))
    try:
        value = float(text)
    except ValueError:
        raise InvalidChangeError("wait_s", text, "give a number of seconds") from None
    return value and seconds("wait_s", value, WAIT_S_MAX)


def flag_in_query(request: web.Request, field: str) -> bool:
    """Return a parameter that is true or false, and false by default."""
    text = request.query.get(field, "false")
    return flag(field, {"true": True, "false": False}.get(text, text))


def flag(field: str, value: Any) -> bool:
    """Return a boolean of the body."""
    if not isinstance(value, bool):
        raise InvalidChangeError(field, value, "write true or false")
    return value


def batch_of(name: str, body: dict[str, Any]) -> Record | None:
    """Return the batch of an append; None if it only opts in or names targets."""
    given = body.get("entries")
    if given is None and (body.get("failover") or ("entries" not in body and "regions" in body)):
        return None
    if not isinstance(given, list) or not given:
        raise InvalidChangeError("entries", given, 'give a list of {"term", "index", "data"}')
    entries = [_entry(f"entries[{number}]", entry) for number, entry in enumerate(given)]
    batch = {
        "log": name,
        "leader_term": integer("leader_term", body.get("leader_term", entries[-1]["term"])),
        "previous_term": None,
        "entries": entries,
    }
    for field in ("previous_term", "previous_index"):
        if body.get(field) is not None:
            batch[field] = integer(field, body[field])
    check_batch(batch)
    return batch


def regions_of(body: dict[str, Any]) -> list[str] | None:
    """Return the regions that an append names."""
    regions = body.get("regions")
    if regions is not None and not isinstance(regions, list):
        raise InvalidChangeError("regions", regions, "give a list of names")
    return regions


def stated_sha256(request: web.Request) -> str | None:
    """Return the checksum that the sender of a snapshot gives, in the URL or a header."""
    sha256 = request.query.get("sha256", request.headers.get("DWCP-Snapshot-SHA256"))
    if sha256 is None:
        return None
    if not re.fullmatch("[0-9a-fA-F]{64}", sha256):
        raise InvalidChangeError("sha256", sha256, "give the snapshot's SHA-256 as 64 hex digits")
    return sha256.lower()


def check_whole_body(request: web.Request) -> None:
    """Refuse what could be only a part of a snapshot: aiohttp accepts a truncated gzip stream."""
    if (encoding := request.headers.get("Content-Encoding", "identity")) != "identity":
        remedy = "leave the header out: a snapshot is stored as it is sent, compressed or not"
        raise InvalidChangeError("Content-Encoding", encoding, remedy)
    if byte_range := request.headers.get("Content-Range"):
        raise InvalidChangeError("Content-Range", byte_range, "send the snapshot in one request")


def failure(status: int, error: DwcpError, fields: Mapping[str, object]) -> web.Response:
    """Return an error with further fields."""
    described = {"reason": error.reason, "message": str(error)}
    return web.json_response({**fields, "error": described}, status=status)


def _entry(field: str, value: Any) -> Record:
    entry = known_fields(field, value, ("term", "index", "data"))
    data = entry.get("data")  # Go writes an empty slice as null
    return {
        "term": integer(f"{field}.term", entry.get("term")),
        "index": integer(f"{field}.index", entry.get("index")),
        "data": b"" if data is None else base64_bytes(f"{field}.data", data),
    }
