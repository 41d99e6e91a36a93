"""Answers about entities."""

from typing import Any, Literal, NotRequired

from typing_extensions import TypedDict

from streams.web.api.common import Error, MayBeOff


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
    etag: NotRequired[str]
    """For If-Match, quotes included; absent if the entity's owner is older than 0.4.0"""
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


class LogPlace(TypedDict):
    """Where a change stands in its region's log."""

    region: str
    partition: int
    offset: int
    index: int


class Written(TypedDict):
    """All changes are durable. A read with `token` shows them in any region."""

    stored: list[LogPlace]
    token: str
    unreviewed: NotRequired[list[int]]
    """Indexes of the changes that were stored unchecked, and may not have their effect"""


class WriteDryRun(TypedDict):
    """The changes are valid, and none is stored."""

    stored: list[LogPlace]
    is_dry_run: bool


class WriteError(Error):
    """A write failed. Without the two lists, nothing was stored."""

    stored: NotRequired[list[LogPlace | None]]
    maybe_stored: NotRequired[list[int]]
    """Indexes of the changes whose outcome is unknown"""
    unreviewed: NotRequired[list[int]]


class EntitySummary(TypedDict):
    """An entity, with the region and time of its newest write."""

    entity: str
    type: str
    region: str
    at_ms: int


class EntityPage(MayBeOff):
    """Give `next` as `page`; it is null at the end."""

    entities: list[EntitySummary]
    next: str | None


class Synced(TypedDict):
    """These regions have the entity's newest write."""

    entity: str
    regions: list[str]
