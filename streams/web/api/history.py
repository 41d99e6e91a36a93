"""The operations that read entities as they were, and take them back to that."""

from typing import Annotated, ClassVar, Final, Literal, NotRequired

from pydantic import BeforeValidator, Field
from typing_extensions import TypedDict

from streams.web.api.common import EndMarker, Error, ListHeaders
from streams.web.api.fields import Body, Internal, Query, Unaudited
from streams.web.api.operation import (
    LINES,
    Answer,
    Answerer,
    DryRun,
    Operation,
    Shown,
    Urgency,
    refusal,
)
from streams.web.api.state import Entity, FilterQuery, partition_numbers


class SharesQuery(Query):
    """A request of which each node does its partitions' share."""

    partitions: Internal[Annotated[frozenset[int], BeforeValidator(partition_numbers, str)]] = (
        frozenset()
    )


class PastQuery(SharesQuery):
    """A time, and a filter as for `GET /state`."""

    near_misses: ClassVar = FilterQuery.near_misses
    at: str
    """Such as `10m ago`, by Kafka's clock, or `2027-01-02T15:04:05Z`"""
    prefix: str = ""
    """Prefix of the entity id"""
    type: str | None = None
    where: list[str] = Field(default_factory=list, max_length=16)
    """POINTER=VALUE, such as `/host=h3`; all must have held at that time"""


class UndoRequest(Body):
    """Which entities go back to which time."""

    prefix: Unaudited[str]
    """Of the entity ids"""
    to: str
    """Such as `10m ago`, by Kafka's clock, or `2027-01-02T15:04:05Z`"""
    planned: str | None = None
    """That of a dry run. Writes after it win, and an age in `to` counts from it. By default now, or
    the time of an interrupted request with the same `prefix` and `to`"""


class UndoTimes(TypedDict):
    """The first line."""

    to: str
    planned: str
    is_resumed: bool
    partition_count: int


class UndoneEntity(TypedDict):
    """An entity that differs from its past."""

    entity: str
    action: Literal["change", "bring_back", "delete", "leave"]
    left: NotRequired[str]
    """What stays as it is, and why"""
    needs_attention: NotRequired[bool]
    """What is left may still hold bad writes"""


class UndonePartition(TypedDict):
    """Follows the entities of a partition."""

    partition: int


_REFUSALS: Final = {
    400: refusal("`InvalidChange`; for a time that is too early, it names the earliest"),
    409: refusal("`UpgradeAwaited`"),
    503: refusal("`NotYet` names a region that is silent or behind"),
}
LIST_PAST: Final = Operation(
    "GET",
    "/past",
    "The entities as they were at a time, one JSON object per line",
    query=PastQuery,
    headers=ListHeaders,
    answers={200: Answer(Entity, EndMarker, Error, media_type=LINES), **_REFUSALS},
    urgency=Urgency.WAITING,
    answerer=Answerer.STATE_NODES,
    shows=Shown.ENTITIES,
)
UNDO: Final = Operation(
    "POST",
    "/undo",
    "Take the entities with a prefix back to a time, in all regions",
    description="It is not done if the last line is an error. Repeat the request then.",
    query=SharesQuery,
    headers=ListHeaders,
    body=UndoRequest,
    example={"prefix": "vm-", "to": "10m ago"},
    dry_run=DryRun.IN_URL,
    answers={
        200: Answer(UndoTimes, UndoneEntity, UndonePartition, EndMarker, Error, media_type=LINES),
        **_REFUSALS,
    },
    urgency=Urgency.WAITING,
    answerer=Answerer.STATE_NODES,
)
SHOW_SPANS: Final = Operation(
    "GET",
    "/past/spans",
    "The times that this node's partitions can serve; nodes ask each other",
    answers={200: Answer()},
    is_published=False,
    answerer=Answerer.STATE_NODES,
)
