"""Task graphs from METIS files (the METIS 5 manual, section 4.1)."""

from collections.abc import Iterator
from itertools import chain, dropwhile, repeat
from typing import Final, NamedTuple

from schemas.errors import TaskGraphError
from schemas.text.decoding import TextError
from schemas.text.tables import table_lines
from streams.placement.edge_lists import COMMENTS
from streams.placement.graph import DataFile, Task, TaskGraph, check_task_count

EDGES_MAX: Final = 5_000_000
LINE_CHARS_MAX: Final = 16 << 20

_DIGITS_MAX: Final = 18


class _MetisHeader(NamedTuple):
    """The first line of a METIS file: `vertices edges [fmt [ncon]]`.

    Attributes:
        own_count: Numbers of a vertex before its neighbours: its size and weights.
        work_at: Which of them is its first weight, if it has one.
        has_edge_weights: A weight follows each neighbour.
    """

    vertex_count: int
    edge_count: int
    own_count: int = 0
    work_at: int | None = None
    has_edge_weights: bool = False


def _metis_header(row: list[str]) -> _MetisHeader | None:
    """Read the first line, if it is one of METIS."""
    if len(row) not in (2, 3, 4) or not all(_is_count(word) for word in row):
        return None
    flags = (row[2] if row[2:] else "0").zfill(3)
    if len(flags) > 3 or set(flags) - {"0", "1"}:  # noqa: PLR2004 - sizes, weights, edges
        return None
    has_sizes, has_work, has_edge_weights = (flag == "1" for flag in flags)
    weight_count = int(row[3]) if row[3:] else int(has_work)
    work_at = int(has_sizes) if weight_count else None
    own_count = has_sizes + weight_count
    return _MetisHeader(int(row[0]), int(row[1]), own_count, work_at, has_edge_weights)


def is_metis(data: bytes) -> bool:
    """Tell whether the first line counts the vertices and edges that follow."""
    rows = _rows(data)
    header = _metis_header(next(rows, (1, []))[1])
    if header is None:
        return False
    expected = header.vertex_count * header.own_count
    expected += 2 * header.edge_count * (1 + header.has_edge_weights)
    word_count = row_count = 0
    for row_count, (_, words) in enumerate(rows, 1):
        word_count += len(words)
        if word_count > expected or (words and row_count > header.vertex_count):
            return False
    return 0 < header.vertex_count <= row_count and word_count == expected


def from_metis(data: bytes, name: str) -> TaskGraph:
    """Vertices are tasks named 1 to n, edges are data that two tasks exchange.

    Raises:
        TextError: The header is wrong, or does not count what follows.
        TaskGraphError: Names the vertex that is wrong.
    """
    rows = _rows(data)
    header_line, words = next(rows, (1, []))
    header = _metis_header(words)
    if header is None:
        raise TextError(header_line, "begin with `vertices edges [fmt [ncon]]`")
    check_task_count(header.vertex_count)
    if header.edge_count > EDGES_MAX:
        raise TextError(header_line, f"the limit is {EDGES_MAX:,} edges")
    tasks: list[Task] = []
    files: list[DataFile] = []
    ends_left = 2 * header.edge_count
    padded = chain(rows, repeat((header_line, list[str]())))  # editors drop empty last lines
    for vertex, (line, words) in zip(range(1, header.vertex_count + 1), padded, strict=False):
        work_s, neighbours = _vertex(header, words, f"line {line}, vertex {vertex}")
        tasks.append(Task(str(vertex), work_s))
        ends_left -= len(neighbours)
        if ends_left < 0:
            break
        files += [
            DataFile(f"{vertex} {other}", weight, None, (vertex - 1, other - 1))
            for other, weight in neighbours
            if other > vertex
        ]
    if ends_left:
        cause = f"{header.edge_count:,} edges are declared; list each at both of its vertices"
        raise TextError(header_line, cause)
    for line, words in rows:
        if words:
            raise TextError(line, f"only {header.vertex_count:,} vertices are declared")
    return TaskGraph(tasks, files, name)


def _vertex(
    header: _MetisHeader, words: list[str], place: str
) -> tuple[float, list[tuple[int, int]]]:
    """Return a vertex's work, and its neighbours with the weights of their edges."""
    for word in words:
        if not _is_count(word):
            raise TaskGraphError(place, word[:40], "give a whole number from 0 up")
    numbers = list(map(int, words))
    own_count, step = header.own_count, 1 + header.has_edge_weights
    if len(numbers) < own_count or (len(numbers) - own_count) % step:
        raise TaskGraphError(place, " ".join(words)[:80], "a weight is missing")
    neighbours = numbers[own_count::step]
    for other in neighbours:
        if not 1 <= other <= header.vertex_count:
            raise TaskGraphError(place, other, f"neighbours are 1 to {header.vertex_count}")
    weights = numbers[own_count + 1 :: step] if header.has_edge_weights else repeat(1)
    work_s = 1.0 if header.work_at is None else float(numbers[header.work_at])
    return work_s, list(zip(neighbours, weights, strict=False))


def _rows(data: bytes) -> Iterator[tuple[int, list[str]]]:
    """Return each line's number and words from the header on; an empty line is a lone vertex."""
    rows = (
        (number, line.replace(",", " ").split())
        for number, line in enumerate(table_lines(data, LINE_CHARS_MAX), 1)
        if not line.lstrip().startswith(COMMENTS)
    )
    return dropwhile(lambda row: not row[1], rows)


def _is_count(word: str) -> bool:
    return word.isdecimal() and len(word) <= _DIGITS_MAX
