"""The operations on shared tables."""

from typing import Annotated, Final, NotRequired

from pydantic import Field
from typing_extensions import TypedDict

from schemas.errors import TableError
from streams.state.tables.declarations import (
    HEADER_CHARACTERS_MAX,
    HEADERS_MAX,
    PARTITIONS_MAX,
    DataFormat,
    Envelope,
    OldRows,
)
from streams.state.tables.overview import TableRow
from streams.web.api.fields import Body, Internal, Query
from streams.web.api.operation import Answer, Answerer, DryRun, Operation, Shown, refusal

LEFT_OUT_MAX: Final = 10_000


class NamedTable(Body, extra="forbid"):
    """A table, by the topic that its producers write."""

    topic: str


class NewTable(NamedTable):
    """A table and its options. It keeps those that are omitted, except `read_only`."""

    envelope: Annotated[Envelope, Field(strict=False)] = Envelope.NONE
    """With `debezium`, the row is the `after` of a change event. Without an envelope, change
    events get a warning, and are refused if the table has plain rows"""
    read_only: bool = False
    """Publish the other regions' rows, and load none here"""
    key_format: Annotated[DataFormat, Field(strict=False)] = DataFormat.AUTO
    """How the producers serialize keys; `auto` takes text, JSON and a registry's formats"""
    value_format: Annotated[DataFormat, Field(strict=False)] = DataFormat.AUTO
    """How the producers serialize values; `auto` takes JSON and a registry's formats"""
    headers: list[Annotated[str, Field(min_length=1, max_length=HEADER_CHARACTERS_MAX)]] = Field(
        [], max_length=HEADERS_MAX
    )
    """The names of the headers that a row keeps, besides Spring's type headers"""
    partitions: int = Field(0, ge=0, le=PARTITIONS_MAX)
    """Of the output; 0 for as many as the input has"""
    old_rows: Annotated[OldRows, Field(strict=False)] = OldRows.ASK
    """What to do with a backlog's rows that the table may have deleted and forgotten. It
    holds once, for what the input has now"""


class TablesQuery(Query):
    """With `candidate`, a node says why its partitions would refuse that topic."""

    candidate: Internal[str | None] = None


class LeftOutQuery(Query):
    """Whose rows to name, and how many."""

    topic: str
    limit: int = Field(100, ge=1, le=LEFT_OUT_MAX)


class TableOptions(TypedDict):
    """What is declared of a table. An option that is absent has its default."""

    envelope: str
    read_only: bool
    key_format: NotRequired[str]
    value_format: NotRequired[str]
    headers: NotRequired[list[str]]
    partitions: NotRequired[int]


class TableAdded(TableOptions):
    """A table that every partition's owner has admitted."""

    region: str
    topic: str
    output: str
    has_input: bool | None
    """Whether this region has the topic; null if the table is read-only"""
    old_rows: NotRequired[str]
    """The choice that this request has made"""
    previous: TableOptions | None
    """Null if the table is new"""
    warnings: list[str]
    """Why its rows may be incomplete, or have another form than meant"""
    is_dry_run: NotRequired[bool]


class TableRemoved(TypedDict):
    """`removed` says whether the table was declared. Its rows stay until `POST /tables/drop`."""

    region: str
    topic: str
    output: str
    removed: bool
    is_dry_run: NotRequired[bool]


class RegionTables(TypedDict):
    """A region's tables, and its nodes that gave no answer."""

    region: str
    tables: list[TableRow]
    silent: list[str]


class LeftOutRow(TypedDict):
    """A row that is in state, but whose last record in the output is outdated or missing."""

    entity: str
    reason: str
    type: NotRequired[str]
    """Of an entity of `dwcp.merged`"""


class LeftOutRows(TypedDict):
    """The first rows by id, and the nodes that gave no answer."""

    rows: list[LeftOutRow]
    silent: list[str]


LIST_TABLES: Final = Operation(
    "GET",
    "/tables",
    "This region's shared tables, with their lag and trouble",
    query=TablesQuery,
    answers={200: Answer(RegionTables)},
    answerer=Answerer.STATE_NODES,
)
ADD_TABLE: Final = Operation(
    "POST",
    "/tables",
    "Share a keyed topic as a table, or change its options",
    description="A refusal changes nothing. With another envelope, the topic is read again.",
    body=NewTable,
    example={"topic": "orders"},
    dry_run=DryRun.IN_URL,
    answers={200: Answer(TableAdded), 409: refusal("`Table`", raised=TableError)},
)
REMOVE_TABLE: Final = Operation(
    "POST",
    "/tables/remove",
    "Stop loading and publishing a table in this region; no data is deleted",
    body=NamedTable,
    example={"topic": "orders"},
    dry_run=DryRun.IN_URL,
    answers={200: Answer(TableRemoved), 409: refusal("`Table`", raised=TableError)},
)
LIST_LEFT_OUT: Final = Operation(
    "GET",
    "/tables/left-out",
    "The rows of a table, or the entities of `dwcp.merged`, that cannot be published, and why",
    query=LeftOutQuery,
    answers={200: Answer(LeftOutRows), 404: refusal("`NotFound`")},
    shows=Shown.ENTITIES,
    answerer=Answerer.STATE_NODES,
)
