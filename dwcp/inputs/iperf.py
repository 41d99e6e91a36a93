"""Reads what `iperf3 --json` and `--json-stream` write: one test, or several in a row.

Each direction between two hosts is a link, named `SENDER__RECEIVER`. Its streams are added up here,
because iperf3's own sums have no round trip or window.
"""

import json
import math
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from schemas.text.decoding import TextError, decode_head
from schemas.text.strict_json import check_size

FORMATS: Final = "CSV with the columns bw_mbps and t_s, or the output of `iperf3 --json`"

# iperf3 puts its warnings between the documents.
_BETWEEN: Final = re.compile(r"(?:\s++|(?:iperf3|warning):.*+)*+", re.IGNORECASE)
_OBJECT: Final = re.compile(r'(\[\s*)?\{\s*"')
_STUB_SHARE: Final = 0.5  # a test's last interval may last a millisecond, at any rate

Json = Mapping[str, Any]


class Observation(NamedTuple):
    """One interval of a link; a receiver does not know the last three, and has 0."""

    t_s: float
    bw_mbps: float
    rtt_ms: float
    retransmits: float
    cwnd_bytes: float


def begins_like_json(data: bytes) -> bool:
    """Tell whether a file, in any encoding, is for `read_iperf`."""
    head = decode_head(data)
    return _OBJECT.match(head, _next_document(head, 0)) is not None


def read_iperf(text: str) -> dict[str, list[Observation]]:
    """Return each link's intervals in order. Tests that measured nothing are passed over.

    Raises:
        TextError: It is other JSON, or has no measurement.
    """
    check_size(text)
    links: dict[str, list[Observation]] = {}
    try:
        tests = _tests(text)
        measured = sorted((test for test in tests if test["intervals"]), key=_began_s)
        for test in measured:
            for name, observations in _directions(test).items():
                link = links.setdefault(name, [])
                # Start times are whole seconds, so tests in a row can seem to overlap.
                shift_s = max(_began_s(test) - _began_s(measured[0]), link[-1].t_s if link else 0)
                link += [sample._replace(t_s=sample.t_s + shift_s) for sample in observations]
    except (AttributeError, LookupError, TypeError, OverflowError) as error:
        cause = f"a field is missing or of another type ({error}); give iperf3's output unchanged"
        raise TextError(None, cause) from error
    if not links:
        reason = next((test["error"] for test in tests if "error" in test), "no intervals")
        raise TextError(None, f"iperf3 measured nothing ({reason!s:.200}); record it again")
    return links


def _next_document(text: str, position: int) -> int:
    skipped = _BETWEEN.match(text, position)
    return skipped.end() if skipped else position


def _documents(text: str) -> Iterator[Any]:
    decoder = json.JSONDecoder()  # not the strict one: iperf3 repeats keys for each stream
    position = 0
    while (position := _next_document(text, position)) < len(text):
        try:
            document, position = decoder.raw_decode(text, position)
        except json.JSONDecodeError as error:
            raise TextError(error.lineno, f"not JSON ({error.msg}); give {FORMATS}") from error
        except (ValueError, RecursionError) as error:
            raise TextError(None, f"JSON too deep, or a number too long; give {FORMATS}") from error
        yield from document if isinstance(document, list) else [document]


def _tests(text: str) -> list[dict[str, Any]]:
    tests: list[dict[str, Any]] = []
    for document in _documents(text):
        match document:
            case {"start": dict(), "intervals": list()}:
                tests.append(document)
            case {"event": "start", "data": start}:
                tests.append({"start": start, "intervals": []})
            case {"event": "interval", "data": interval} if tests:
                tests[-1]["intervals"].append(interval)
            case {"event": "error", "data": reason}:
                tests.append({"error": reason, "intervals": []})
            case {"event": str(), "data": _} if tests:
                continue
            case dict():
                keys = f"{sorted(document)!s:.200}"
                raise TextError(None, f"this is JSON with the keys {keys}; give {FORMATS}")
            case _:
                raise TextError(None, f"this is the JSON value {document!r:.40}; give {FORMATS}")
    return tests


def _began_s(test: Json) -> float:
    return _number(test["start"].get("timestamp", {}), "timesecs", 0)


def _directions(test: Json) -> dict[str, list[Observation]]:
    start = test["start"]
    settings = start.get("test_start", {})
    connection = (start.get("connected") or [{}])[0]
    local, remote = connection.get("local_host", "local"), connection.get("remote_host", "remote")
    if local == remote:  # through a tunnel; the two directions still differ
        local, remote = "local", "remote"
    # Old versions do not say of each stream whether it sends.
    sends = ("accepted_connection" in start) == bool(settings.get("reverse"))
    directions: dict[str, list[Observation]] = {}
    for streams in _whole_intervals(test):
        sent = [stream for stream in streams if stream.get("sender", sends)]
        received = [stream for stream in streams if not stream.get("sender", sends)]
        if sent and settings.get("protocol") == "UDP":
            cause = "a UDP sender does not know what arrived; record TCP, or at the receiver"
            raise TextError(None, cause)
        for name, part in ((f"{local}__{remote}", sent), (f"{remote}__{local}", received)):
            if part:
                directions.setdefault(name, []).append(_observation(part))
    return directions


def _whole_intervals(test: Json) -> list[list[Json]]:
    """Return the streams of each interval that counts."""
    intervals = [interval["streams"] for interval in test["intervals"]]
    kept = [streams for streams in intervals if streams and not streams[0].get("omitted")]
    lengths_s = [_number(streams[0], "seconds") for streams in kept[-2:]]
    has_stub = bool(kept) and lengths_s[-1] < _STUB_SHARE * lengths_s[0]
    return kept[:-1] if has_stub else kept


def _observation(streams: Sequence[Json]) -> Observation:
    def total(key: str, default: float | None = 0) -> float:
        return sum(_number(stream, key, default) for stream in streams)

    return Observation(
        t_s=_number(streams[0], "end"),
        bw_mbps=total("bits_per_second", None) / 1e6,
        rtt_ms=total("rtt") / len(streams) / 1e3,
        retransmits=total("retransmits"),
        cwnd_bytes=total("snd_cwnd"),
    )


def _number(fields: Json, key: str, default: float | None = None) -> float:
    value = fields.get(key, default)
    if not isinstance(value, int | float) or not 0 <= value < math.inf:
        raise TextError(None, f"{key} is {value!r:.40}; give a finite number, 0 or more")
    return float(value)
