"""Reads recorded throughput: iperf3's JSON, or CSV with one row a sample; plain or gzip.

==========  ========================================================================
column      meaning
==========  ========================================================================
`t_s`       end of the sample, seconds
`bw_mbps`   throughput, Mbit/s
`trace_id`  optional: which trace; `a__b__00`, `a__b__01` ... are sessions of one link `a__b`
`omitted`   optional: 1 leaves the row out, for example while TCP starts
==========  ========================================================================

`read_observations` also reads the optional columns `rtt_ms`, `retransmits` and `cwnd_bytes`.
"""

import math
import re
from pathlib import Path
from typing import Any, Final

from dwcp.inputs.files import DATA_BYTES_MAX, read_bytes, reading
from dwcp.inputs.iperf import FORMATS, begins_like_json, read_iperf
from schemas.text.decoding import TextError, decode
from schemas.text.tables import Row, Table, find_header, table_lines
from streams.forecast.backtest import Samples

BETWEEN_SESSIONS_S: Final = 3_600.0

_REQUIRED: Final = ("t_s", "bw_mbps")
_TCP_COLUMNS: Final = ("rtt_ms", "retransmits", "cwnd_bytes")
_NO_VALUE: Final = ("", "-", "na", "n/a", "nan", "null", "none")
_FLAGS: Final = {
    **dict.fromkeys(("1", "true", "yes", "y", "x"), True),
    **dict.fromkeys(("0", "false", "no", "n", *_NO_VALUE), False),
}


def read_traces(path: Path) -> dict[str, Samples]:
    """Return the samples of each link, in order.

    Args:
        path: The file, or a folder with `traces.csv.gz`.

    Raises:
        ConfigError: It cannot be read, or holds something else.
    """
    return dict(_read(path, _REQUIRED))


def read_observations(path: Path) -> dict[str, list[tuple[float, float, float, float, float]]]:
    """Like `read_traces`, with round trip, retransmits and congestion window; 0 where absent."""
    return _read(path, _REQUIRED + _TCP_COLUMNS)


def _read(path: Path, columns: tuple[str, ...]) -> dict[str, list[Any]]:
    file = path / "traces.csv.gz" if path.is_dir() else path
    with reading("--input", file):
        data = read_bytes("--input", file, DATA_BYTES_MAX)
        if begins_like_json(data):
            links = read_iperf(decode(data))
            return {name: [row[: len(columns)] for row in rows] for name, rows in links.items()}
        table = find_header(data, dict.fromkeys((*columns, "trace_id", "omitted"), ()), _REQUIRED)
        if table is None:
            first_line = next(table_lines(data), "").strip()
            raise TextError(1, f"no header: it begins with {first_line[:60]!r}; give {FORMATS}")
        traces = _traces(table, columns)
    return _links({name or file.name: samples for name, samples in traces.items()})


def _traces(table: Table, columns: tuple[str, ...]) -> dict[str, list[Any]]:
    traces: dict[str, list[Any]] = {}
    step_back = None
    for row in table.rows():
        if _is_omitted(row):
            continue
        sample = tuple(_number(table, row, column) for column in columns)
        name = row.cells.get("trace_id", "")
        samples = traces.setdefault(name, [])
        if "" in traces and len(traces) > 1:
            raise TextError(row.line, "only some rows have a trace_id; give it in every row")
        if not name and samples and sample[0] < samples[-1][0]:
            step_back = step_back or row.line
        samples.append(sample)
    # Rows may be in any order, but times that also repeat belong to different traces.
    if step_back and len({sample[0] for sample in traces[""]}) < len(set(traces[""])):
        raise TextError(step_back, "t_s starts again; name each trace in a column trace_id")
    return traces


def _is_omitted(row: Row) -> bool:
    cell = row.cells.get("omitted", "")
    flag = _FLAGS.get(re.sub(r"[.,]0*$", "", cell.lower()))
    if flag is None:
        raise TextError(row.line, f"omitted is {cell[:40]!r}; write 1 or 0")
    return flag


def _number(table: Table, row: Row, column: str) -> float:
    if column not in _REQUIRED and row.cells.get(column, "").lower() in _NO_VALUE:
        return 0.0
    is_plain_csv = table.separator != ";" and "," not in row.cells[column]
    value = table.number(row, column, usual_mark="." if is_plain_csv else "")
    if not math.isfinite(value) or (value < 0 and column == "bw_mbps"):
        raise TextError(row.line, f"{column} is {value}; numbers are finite, bw_mbps 0 or more")
    return value


def _links(traces: dict[str, list[Any]]) -> dict[str, list[Any]]:
    """Put the sessions of each link one behind the other."""
    links: dict[str, list[Any]] = {}
    for name in sorted(traces):
        session = sorted(traces[name], key=lambda sample: sample[0])
        link = links.setdefault(re.sub(r"__\d+$", "", name), [])
        shift_s = link[-1][0] + BETWEEN_SESSIONS_S - session[0][0] if link else 0.0
        link += [(at_s + shift_s, *measured) for at_s, *measured in session]
    return links
