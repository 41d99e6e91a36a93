"""Task graphs from edge lists: `from to [bytes]` on each line, with or without a header."""

import unicodedata
from dataclasses import replace
from itertools import islice, takewhile
from typing import Final

from schemas.text.decoding import TextError
from schemas.text.tables import (
    HEAD_LINES,
    WORDS,
    Row,
    Table,
    decimal_marks,
    find_header,
    split_line,
    table_lines,
)
from streams.placement.graph import BYTES_MAX, DataFile, Task, TaskGraph, check_task_count

COMMENTS: Final = ("%", "#")

_SKIPPED: Final = (*COMMENTS, "sep=")  # Excel's hint at the separator
_HEADINGS: Final = {
    "from": (
        "source",
        "src",
        "parent",
        "caller",
        "from_task",
        "source_task",
        "from_id",
        "source_id",
    ),
    "to": (
        "target",
        "dst",
        "dest",
        "destination",
        "child",
        "callee",
        "to_task",
        "target_task",
        "to_id",
        "target_id",
    ),
    "bytes": ("size", "size_bytes", "weight"),
}
_FORMAT: Final = "write `from to [bytes]`, begin titles with #, or add the header `from,to,bytes`"


def from_edges(data: bytes, name: str) -> TaskGraph:
    """Build the graph of an edge list; the bytes of repeated edges add up.

    Raises:
        TextError: A line is not an edge.
        TaskGraphError: There are no tasks, or too many.
    """
    numbered = enumerate(table_lines(data), 1)
    filled = ((n, line) for n, line in numbered if line.strip(' \t\n,;|"'))
    content = ((n, line) for n, line in filled if not line.lstrip().startswith(_SKIPPED))
    head = dict(islice(content, HEAD_LINES))
    table = replace(_with_header(data, head) or _without_header(data, head), comments=_SKIPPED)
    index: dict[str, int] = {}
    sizes: dict[tuple[int, int], int] = {}
    spellings: dict[str, str] = {}
    for row in table.rows():
        source, target = row.cells["from"], row.cells["to"]
        if not (source and target):
            raise TextError(row.line, f"an edge needs two tasks; {_FORMAT}")
        for task in (source, target):
            if (
                not task.isascii()
                and spellings.setdefault(unicodedata.normalize("NFC", task), task) != task
            ):
                raise TextError(
                    row.line,
                    f"{task[:80]!r} is also spelt with other Unicode accents; use one form",
                )
        pair = index.setdefault(source, len(index)), index.setdefault(target, len(index))
        sizes[pair] = sizes.get(pair, 0) + _size(table, row)
        check_task_count(len(index))
    names = list(index)
    files = [
        DataFile(f"{names[writer]} to {names[reader]}", size, writer, (reader,))
        for (writer, reader), size in sizes.items()
    ]
    return TaskGraph([Task(task) for task in names], files, name)


def _size(table: Table, row: Row) -> int:
    cell = row.cells.get("bytes", "")
    if not cell and not (table.header_line and "bytes" in table.columns):
        return 1
    if decimal_marks(cell):
        is_grouped = table.separator in (",", WORDS) and "," in cell  # "70,000"
        size = table.number(row, "bytes", usual_mark="." if is_grouped else "")
        if 0 <= size <= BYTES_MAX and size.is_integer():
            return int(size)
    edge = f"from {row.cells['from'][:80]!r} to {row.cells['to'][:80]!r} = {cell[:40]!r}"
    raise TextError(row.line, f"{edge}: bytes are a whole number from 0 up; {_FORMAT}")


def _with_header(data: bytes, head: dict[int, str]) -> Table | None:
    """Return the table below a header. Tasks may be called `source` and `target`, too."""
    table = find_header(data, _HEADINGS, ("from", "to")) or _header_by_size_column(data, head)
    if table is None or table.header_line not in head or any(map(decimal_marks, table.header)):
        return None
    rows = {number: split_line(line, table.separator) for number, line in head.items()}
    edges = {n: cells for n, cells in rows.items() if _is_edge(cells) and cells != table.header}
    if _is_edge(table.header) and any({*cells} & {*table.header} for cells in edges.values()):
        return None
    if len(edges.get(table.header_line - 1, ())) >= len(table.header):
        cause = "this header follows what looks like an edge; put it first, or begin titles with #"
        raise TextError(table.header_line, cause)
    unread = [
        cell for at, cell in enumerate(table.header) if cell and at not in table.columns.values()
    ]
    if unread and "bytes" not in table.columns:
        cause = f"call the column {unread[0][:40]!r} `bytes` if it holds bytes, or remove it"
        raise TextError(table.header_line, cause)
    return table


def _header_by_size_column(data: bytes, head: dict[int, str]) -> Table | None:
    """Find a header with other words for the tasks, such as `producer,consumer,bytes`."""
    table = find_header(data, {"bytes": _HEADINGS["bytes"]}, ["bytes"])
    if table is None or table.header_line != min(head, default=0):
        return None
    columns = {name: at for at, name in enumerate(_HEADINGS)}
    if table.columns["bytes"] == columns["bytes"]:
        return replace(table, columns=columns)
    if table.header[-1].lower() == "bytes":
        raise TextError(table.header_line, "name the columns `from`, `to` and `bytes`")
    return None


def _without_header(data: bytes, head: dict[int, str]) -> Table:
    """Choose the separator that makes edges of most of the first lines."""

    def edge_count(separator: str) -> int:
        rows = (split_line(line, separator) for line in head.values())
        return sum(_is_edge(cells[_indent(cells) :]) for cells in rows)

    separator = max((";", WORDS, "\t", ",", "|"), key=edge_count)
    if not edge_count(separator):
        separator = WORDS
    rows = {number: split_line(line, separator) for number, line in head.items()}
    _refuse_title(head, rows)
    indent = min(map(_indent, rows.values()), default=0)
    columns = {name: at for at, name in enumerate(_HEADINGS, indent)}
    return Table(data, separator, columns, [""] * (indent + len(columns)))


def _refuse_title(head: dict[int, str], rows: dict[int, list[str]]) -> None:
    """Refuse first lines that are unlike all others and share no task with them: `Task graph`."""
    shapes = {
        n: (len(rows[n]), not {*line.strip(",;\t\n")} & {*",;\t"}) for n, line in head.items()
    }
    body = [*takewhile(lambda number: shapes[number] == shapes[max(head)], reversed(head))]
    above = sorted(head.keys() - body)
    tasks = {task for number in body for task in rows[number][:2]}
    if above and len(body) > len(above) and not any(tasks & {*rows[n][:2]} for n in above):
        cause = "this looks like a title; begin it with #, or write it like the edges below"
        raise TextError(above[0], cause)


def _indent(cells: list[str]) -> int:
    return next((at for at, cell in enumerate(cells) if cell), 0)


def _is_edge(cells: list[str]) -> bool:
    return len(cells) in (2, 3) and all(cells) and all(map(decimal_marks, cells[2:]))
