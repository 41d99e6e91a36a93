"""The operations that read and watch entities."""

from typing import Annotated, Any, ClassVar, Final, Literal, NotRequired
from urllib.parse import parse_qs

from pydantic import BeforeValidator, Field, WithJsonSchema
from typing_extensions import TypedDict

from schemas.errors import InvalidChangeError, LogError
from streams.web.api.common import EndMarker, Error, ListHeaders, WatchHeaders
from streams.web.api.fields import Headers, Internal, LenientFlag, Query, Repeated, Seconds
from streams.web.api.operation import (
    LINES,
    Answer,
    Answerer,
    Data,
    Operation,
    Shown,
    Urgency,
    refusal,
)

_AnyFlag = Annotated[
    list[LenientFlag], WithJsonSchema({"type": "boolean"})
]  # true if any repeat is


def partition_numbers(text: str) -> frozenset[int]:
    """Read a list such as `0,3,7`."""
    try:
        return frozenset(map(int, text.split(",") if text else ()))
    except ValueError as error:
        raise ValueError("write numbers, 0,3,7") from error


class TokenQuery(Query):
    """What a client has seen. Repeated tokens are joined."""

    token: Repeated = Field(default_factory=list)
    """Token of an earlier response; the result is at least as new"""


class FreshQuery(TokenQuery):
    """How fresh an answer has to be. Of repeated bounds, the least counts."""

    max_staleness_s: Annotated[list[Seconds], WithJsonSchema({"type": "number", "minimum": 0})] = (
        Field(default_factory=list)
    )
    """Maximum staleness in seconds"""
    on_stale: Literal["wait", "forward", "serve", "fail"] = "wait"


class EntityQuery(FreshQuery):
    """A read of one entity. It gets no more `versions` than are kept."""

    versions: Annotated[
        list[Seconds], WithJsonSchema({"type": "integer", "minimum": 0, "maximum": 5})
    ] = Field(default_factory=list)
    """How many of the last writes to show"""


class EntityHeaders(Headers):
    """The conditions of such a read."""

    if_match: str | None = Field(None, alias="If-Match")
    """ETags, of which the entity must have one; a weak one never matches"""
    if_none_match: str = Field("", alias="If-None-Match")
    """The ETags of earlier reads, or `*` for any"""


class FilterQuery(FreshQuery):
    """Which entities a list or a watch is about. A misspelt filter would return others."""

    near_misses: ClassVar = {
        "prefix": "prefix",
        "type": "type",
        "entity_type": "type",
        "filter": "where",
    }
    prefix: str = ""
    """Prefix of the entity id"""
    type: str | None = None
    where: list[str] = Field(default_factory=list, max_length=16)
    """POINTER=VALUE, such as `/host=h3`; the value is JSON, or else text. All must hold"""
    partitions: Internal[Annotated[frozenset[int], BeforeValidator(partition_numbers, str)]] = (
        frozenset()
    )


class ListQuery(FilterQuery):
    """A list or a page. With `dry_run`, another node asks only whether it would be fresh enough."""

    limit: int | None = Field(None, ge=1)
    """The size of a page, which is ordered by id"""
    after: str | None = None
    """The last id of the page before"""
    deleted: _AnyFlag = Field(default_factory=list)
    """Also deleted entities, with a null document, until their tombstones are dropped"""
    expired: _AnyFlag = Field(default_factory=list)
    """Also expired entities, with a null document"""
    merged: _AnyFlag = Field(default_factory=list)
    """Instead, what a deletion only hides: counters, sets and concurrent values"""
    dry_run: Internal[_AnyFlag] = Field(default_factory=list)


class WatchQuery(FilterQuery):
    """A watch, which can be resumed if it has a start."""

    start: str | None = Field(None, alias="from")
    """`start` for all entities first, `now`, or the position of an earlier line. Needs
    `state.merged_topic`, and takes no token or bound"""


class EntityWatchHeaders(WatchHeaders):
    """What a watch's client says of itself."""

    holds: str | None = Field(None, alias="Dwcp-Holds")
    """With `from`: all ids in your table, URL-encoded, as `count=2&id=a&id=b`. Other entities are
    then not removed"""

    def held_ids(self) -> list[str] | None:
        """Return the ids in `holds`; raises `InvalidChangeError`."""
        if self.holds is None:
            return None
        fields = parse_qs(self.holds)
        held_ids = fields.get("id", [])
        if fields.get("count") != [str(len(held_ids))]:
            remedy = "name all ids of your table, URL-encoded: count=2&id=vm-1&id=vm-2"
            raise InvalidChangeError("Dwcp-Holds", self.holds, remedy)
        return held_ids


class _Named(TypedDict):
    entity: str
    type: str
    document: dict[str, Any] | None


class TypedField(TypedDict):
    """A field that merges by its own rule, or a later write that hides one."""

    path: str
    type: Literal["counter", "set", "concurrent", "register", "removed"]
    value: Any


class Entity(_Named):
    """An entity in a list. Its document is null only with `deleted` or `expired`."""

    typed_fields: NotRequired[list[TypedField]]
    ttl_s: NotRequired[float]


class MergedFields(TypedDict):
    """With `merged=true`: counters, sets and concurrent values, by JSON Pointer."""

    entity: str
    merged: dict[str, Any]


class Watched(_Named):
    """A changed entity. Its document is null if it is deleted, expired or no longer matches."""

    absence: NotRequired[Literal["deleted", "expired", "unheard", "unmatched"]]
    """Why the document is null. `unheard`: a silent region may have renewed it; a line follows"""
    version: NotRequired[int]
    """With `from`: as in the topic dwcp.merged"""
    position: NotRequired[str]
    """With `from`: where to continue after this line"""


class WatchProgress(TypedDict):
    """How far a watch with `from` has got."""

    position: str
    caught_up: bool
    """All that the region had published a moment ago has been sent"""
    trouble: NotRequired[str]
    """Why dwcp.merged is not written. The watch delivers the missing changes once it is"""


class WatchConfirmation(TypedDict):
    """With `from` and `Dwcp-Progress`: for how long the lines before it count as current."""

    elapsed_s: float
    """Since the watch began; it shows how long this line has waited in buffers"""
    current_for_s: float
    """0 if the node cannot tell that they are current"""


class WriteVersion(TypedDict):
    """The stamp of a write, and its place in its region's log."""

    wall_ms: int
    count: int
    region: str
    offset: int
    index: int


class FieldWrite(TypedDict):
    """One operation of a patch."""

    path: str
    operation: str
    value: Any


class LastWrite(TypedDict):
    """A recent write: a patch has `fields`, the others a `document`."""

    region: str
    writer: str
    """The producer. Over HTTP it is `CREDENTIAL@NODE`, with the name of a service or certificate"""
    time_ms: int
    operation: str
    traces: list[str]
    ttl_s: NotRequired[float | None]
    fields: NotRequired[list[FieldWrite]]
    document: NotRequired[dict[str, Any] | None]


class _Read(TypedDict):
    token: str
    staleness_s: float | None
    versions: NotRequired[list[LastWrite]]


class EntityRead(_Named, _Read):
    """An entity. `staleness_s` bounds the age of the answer, and is null if unknown."""

    version: WriteVersion
    etag: str
    """For If-Match, quotes included"""
    ttl_s: NotRequired[float]
    expires_at_ms: NotRequired[int]
    content_etag: NotRequired[str]
    """With a lifetime: for If-Match like `etag`, but a heartbeat does not change it"""


class EntityAbsentError(Error, _Read):
    """`NotFound`: the entity does not exist, is deleted or has expired, as of `staleness_s` ago."""

    absence: NotRequired[Literal["deleted", "expired", "unheard"]]
    """Missing if the region knows nothing of the entity"""
    unheard_regions: NotRequired[list[str]]
    """With `unheard`: the regions that were not heard past its deadline, and may have renewed it"""


_NOT_FRESH: Final = refusal(
    "`NotYet`: the token or bound is not met. `PartitionNotHeld`: ask again"
)
_OF_FILTERED: Final = "Always true. Clients of 0.8.0 look for it"
_FILTERED: Final = {
    "Dwcp-Filtered": Annotated[
        str, WithJsonSchema({"type": "string", "enum": ["true"], "description": _OF_FILTERED})
    ]
}
_ETAG: Final = {"ETag": Annotated[str, Field(description="For If-Match")]}

READ_ENTITY: Final = Operation(
    "GET",
    r"/state/{entity:[\s\S]+}",
    "One entity and its version",
    description="Conditions follow RFC 9110: `If-Match` is checked first, and a weak tag never "
    "matches it. The ETag does not cover `versions`, so with those only `If-None-Match: *` gives "
    "304. An absent entity gets 404 under any condition.",
    query=EntityQuery,
    headers=EntityHeaders,
    answers={
        200: Answer(EntityRead, headers=_ETAG),
        304: Answer(
            text="The entity has an ETag of `If-None-Match`", media_type=None, headers=_ETAG
        ),
        404: Answer(EntityAbsentError),
        412: refusal("`PreconditionFailed`: it has another ETag than `If-Match`"),
        503: _NOT_FRESH,
    },
    answerer=Answerer.OWNER,
    shows=Shown.ENTITIES,
    permission=Data.ENTITY,
)
LIST_ENTITIES: Final = Operation(
    "GET",
    "/state",
    "The entities that match, one JSON object per line",
    query=ListQuery,
    headers=ListHeaders,
    answers={
        200: Answer(
            Entity,
            MergedFields,
            EndMarker,
            Error,
            text="One object per line. A page with fewer than `limit` is the last",
            media_type=LINES,
            headers=_FILTERED,
        ),
        503: _NOT_FRESH,
    },
    answerer=Answerer.STATE_NODES,
    shows=Shown.ENTITIES,
    permission=Data.PREFIX,
)
WATCH_ENTITIES: Final = Operation(
    "GET",
    "/watch",
    "Entities as they change, one JSON object per line, for as long as you read",
    description="With `from`, a position expires if `dwcp.merged` loses records, or if the watch "
    "has not caught up for 90 % of `delete.retention.ms`. While that topic cannot be filled, the "
    "watch stays open, and progress lines give the cause as `trouble`.\n\n"
    "Resume with `Dwcp-Holds`. Otherwise a node with over 32 watches makes them all wait while it "
    "rereads the topic.\n\n"
    'With `Dwcp-Progress: true`, the line `{"elapsed_s": 12, "current_for_s": 5}` confirms that '
    "your copy is current until 17 s after the watch began.\n\n"
    "A watch without `from` ends at a rebalance, or when it misses its staleness bound. In a "
    "region of several nodes, it also ends when their read token is replaced.",
    query=WatchQuery,
    headers=EntityWatchHeaders,
    answers={
        200: Answer(
            Watched,
            WatchProgress,
            WatchConfirmation,
            Error,
            text="One object per line; empty lines keep the connection alive",
            media_type=LINES,
            headers=_FILTERED,
        ),
        404: refusal("`ModuleOff`: `from` needs `state.merged_topic`"),
        410: refusal("`PositionExpired`: discard what you hold, and watch from `start`"),
        503: refusal("Such as `NotYet`, `PartitionNotHeld` or `TooManyWatchers`", raised=LogError),
    },
    urgency=Urgency.WAITING,
    answerer=Answerer.STATE_NODES,
    shows=Shown.ENTITIES,
    permission=Data.PREFIX,
)
