"""The operations that drop a shared table."""

from typing import Final, NotRequired

from typing_extensions import TypedDict

from schemas.errors import TableError
from streams.web.api.fields import Query
from streams.web.api.operation import Answer, DryRun, Operation, refusal
from streams.web.api.tables import NamedTable


class TableRemainsQuery(Query):
    """Whose remains a node's partitions are asked for."""

    topic: str


class DroppedRegion(TypedDict):
    """A region's share of a drop."""

    region: str
    rows: int
    """When this request began"""
    rows_left: int
    has_output: bool


class TableDropped(TypedDict):
    """Repeat the request until `is_dropped`. The table cannot be added meanwhile."""

    topic: str
    output: str
    is_dropped: bool
    waiting: str
    """What keeps the drop from being finished; else empty"""
    heir: str
    """The region in which a later table loads records from before the drop without `old_rows`"""
    regions: list[DroppedRegion]
    """Empty if one has not answered"""
    is_dry_run: NotRequired[bool]


DROP_TABLE: Final = Operation(
    "POST",
    "/tables/drop",
    "Delete the rows of a table in all regions, once all have removed it",
    description="No input is changed. A refusal changes nothing, and names the region.",
    body=NamedTable,
    example={"topic": "orders"},
    dry_run=DryRun.IN_URL,
    answers={200: Answer(TableDropped), 409: refusal("`Table`", raised=TableError)},
)
SHOW_REMAINS: Final = Operation(
    "GET",
    "/tables/remains",
    "What this node's partitions have of a table, for the node that drops it",
    query=TableRemainsQuery,
    answers={200: Answer()},
    is_published=False,
)
