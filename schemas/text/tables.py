"""Tables as spreadsheets export them: any separator, titles, empty rows, local number formats."""

import csv
import functools
import io
import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from typing import Final, NamedTuple

from schemas.text.decoding import TextError, decode_lines

LINES_MAX: Final = 5_000_000
LINE_CHARS_MAX: Final = 131_072
HEAD_LINES: Final = 100  # in which the header is looked for

WORDS: Final = " "  # cells are separated by white space or commas
SEPARATORS: Final = (";", "\t", ",", "|", WORDS)

_WORD: Final = re.compile(r'(?:"((?:[^"]|"")*+)"(?![^\s,])|([^\s,]*))\s*,?\s*')
_AMBIGUOUS: Final = re.compile(r"[+-]?[1-9]\d{0,2}[.,]\d{3}")
_GROUPING: Final = " '\u2019\u00a0\u202f"
_BY_DECIMAL_MARK: Final = {
    mark: re.compile(
        rf"[+-]?(?=[{mark}]?\d)(?:[1-9]\d{{0,2}}(?:[{other}{_GROUPING}]\d{{3}})+|\d*+)"
        rf"(?:[{mark}]\d*)?(?:[eE][+-]?\d+)?"
    )
    for mark, other in ((".", ","), (",", "."))
}


class Row(NamedTuple):
    """A row's line number and its cells, by column name; a missing cell is empty."""

    line: int
    cells: dict[str, str]


@dataclass(frozen=True)
class Table:
    """A file, and how to read it.

    Attributes:
        data: The whole file, not decoded.
        separator: One of `SEPARATORS`.
        columns: Position of each column that is wanted, by name.
        header: The header's cells, or placeholders where the file has none.
        header_line: Rows begin after this line.
        comments: What lines begin with that are skipped.
    """

    data: bytes
    separator: str
    columns: Mapping[str, int]
    header: list[str]
    header_line: int = 0
    comments: tuple[str, ...] = ()

    def rows(self) -> Iterator[Row]:
        """Yield all rows that are neither empty nor a repeated header; raises `TextError`."""
        width = len(self.header)
        lines = islice(table_lines(self.data), self.header_line, None)
        kept = ("" if line.lstrip().startswith(self.comments) else line for line in lines)
        for number, cells in _split(kept, self.separator, self.header_line + 1):
            if not cells or cells == self.header or (len(cells) == 1 and cells[0][0] == "#"):
                continue
            if len(cells) > width:
                cause = f"{len(cells)} cells for {width} columns; quote cells that hold a separator"
                raise TextError(number, cause)
            cells.extend([""] * (width - len(cells)))
            yield Row(number, {name: cells[at] for name, at in self.columns.items()})

    def number(self, row: Row, column: str, *, usual_mark: str = "") -> float:
        """Return a cell's number, written with a decimal point or comma.

        Whether `1,234` or `1.234` is a fraction follows from the column's other cells, or else
        from `usual_mark`, the decimal mark to assume.

        Raises:
            TextError: The cell is not a number, or nothing says which of two it is.
        """
        cell = row.cells[column]
        if cell.isdecimal():
            return float(cell)
        marks = decimal_marks(cell)
        if not marks:
            raise TextError(row.line, f"{column} is {cell[:40]!r}; give a number, without a unit")
        if _AMBIGUOUS.fullmatch(cell):
            marks = "".join(self._marks_in_use[column]) or usual_mark
            if len(marks) != 1:
                choices = f"{cell[:-4]}{cell[-3:]} or {cell}0"
                raise TextError(
                    row.line, f"{column} is {cell!r}, which is ambiguous; write {choices}"
                )
        return float(re.sub(rf"[^\deE{marks[0]}+-]", "", cell).replace(",", "."))

    @functools.cached_property
    def _marks_in_use(self) -> dict[str, set[str]]:
        in_use: dict[str, set[str]] = {name: set() for name in self.columns}
        for row in self.rows():
            for name, cell in row.cells.items():
                if ("." in cell or "," in cell) and len(marks := decimal_marks(cell)) == 1:
                    in_use[name].add(marks)
        return in_use


def decimal_marks(cell: str) -> str:
    """Return the decimal marks with which a cell is a number: none, one or both."""
    return "".join(mark for mark, pattern in _BY_DECIMAL_MARK.items() if pattern.fullmatch(cell))


def table_lines(data: bytes, chars_max: int = LINE_CHARS_MAX) -> Iterator[str]:
    """Return a file's lines, after counting them; raises `TextError`."""
    if max(data.count(b"\n"), data.count(b"\r")) > LINES_MAX:
        raise TextError(None, f"the limit is {LINES_MAX:,} lines; split the file")
    return decode_lines(io.BytesIO(data), chars_max)


def find_header(
    data: bytes, spellings: Mapping[str, Collection[str]], required: Collection[str]
) -> Table | None:
    """Find the first line that names all required columns, and its separator.

    Args:
        data: The whole file.
        spellings: Accepted headings, by column name. Case and punctuation do not matter.
        required: Names of the columns that a header must have.

    Raises:
        TextError: The file is not text, or has a column twice.
    """
    known = {_folded(heading): name for name in spellings for heading in (name, *spellings[name])}
    for number, line in enumerate(islice(table_lines(data), HEAD_LINES), 1):
        for separator in SEPARATORS:
            cells = split_line(line, separator)
            names = [known.get(_folded(cell)) for cell in cells]
            if not all(name in names for name in required):
                continue
            for name in spellings:
                if names.count(name) > 1:
                    raise TextError(number, f"two columns mean {name}; rename one")
            columns = {name: at for at, name in enumerate(names) if name is not None}
            return Table(data, separator, columns, cells, number)
    return None


def split_line(line: str, separator: str) -> list[str]:
    """Return one line's cells; none if its quotes do not fit this separator."""
    try:
        return next(_split(iter([line]), separator, 1))[1]
    except TextError:
        return []


def _split(lines: Iterator[str], separator: str, first: int) -> Iterator[tuple[int, list[str]]]:
    """Yield the number of each row's first line, and its cells."""
    if separator == WORDS:
        for number, line in enumerate(lines, first):
            words = _WORD.findall(line.strip())
            if any(bare.startswith('"') for _, bare in words):
                raise TextError(number, "check the quotes in this row")
            yield number, _trimmed([bare or quoted.replace('""', '"') for quoted, bare in words])
        return
    unpadded = _without_padding(lines, separator)
    reader = csv.reader(unpadded, delimiter=separator, skipinitialspace=True, strict=True)
    number = first
    try:
        for cells in reader:
            yield number, _trimmed(cells)
            number = first + reader.line_num
    except csv.Error as error:
        raise TextError(number, f"check the quotes in this row ({error})") from error


def _without_padding(lines: Iterator[str], separator: str) -> Iterator[str]:
    """Drop the spaces after each closing quote, which `csv` refuses. A cell may span lines."""
    content = f'(?<![^{separator}])( *+"(?:[^"]|"")*+)'
    closing = f'(")(?: ++(?=[{separator}]|$))?'
    quoted_cell = re.compile(f"{content}(?:{closing})?")
    open_quote = ""
    for line in lines:
        text = open_quote + line
        yield quoted_cell.sub(r"\1\2", text).removeprefix(open_quote)
        is_open = any(not quote for _, quote in quoted_cell.findall(text))
        open_quote = '"' if is_open else ""


def _trimmed(cells: list[str]) -> list[str]:
    cells = [cell.strip().strip("\u200b\ufeff") for cell in cells]
    while cells and not cells[-1]:
        cells.pop()
    return cells


def _folded(heading: str) -> str:
    return re.sub(r"[^a-z0-9#%]", "", heading.casefold())
