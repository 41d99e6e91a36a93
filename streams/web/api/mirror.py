"""The mirror's topics: their status, rules and offsets."""

from typing import Annotated, Any, Final, Literal

from pydantic import Field, NonNegativeInt

from streams.mirror.answers import offsets
from streams.mirror.answers.topics import (
    MirrorHistory,
    MirrorRules,
    MirrorStatus,
    RuleChanged,
    RuleOptions,
    TopicDetail,
)
from streams.mirror.model.topic_rows import Direction
from streams.web.api.fields import Body, Flag, Internal, Query, Repeated, Text, Whole
from streams.web.api.operation import Answer, Answerer, B_co, Operation, Q_co, RawBody, Shown

Source = Annotated[Text, Field(alias="from", description="The source region")]
Target = Annotated[str | None, Field(description="Refuse unless this is the node's region")]
SPAN_S_MAX: Final = 3_600  # of a topic's history
ORDERS: Final = {"from": "eu-west", "to": "us-east", "topic": "orders"}


def mirror_read(
    path: str, summary: str, query: type[Q_co], *answers: Any, shows: Shown = Shown.MENTIONS
) -> Operation[Q_co]:
    """Declare a GET that the nodes which mirror answer."""
    answer = {200: Answer(*answers)}
    return Operation(
        "GET",
        path,
        summary,
        query=query,
        answers=answer,
        answerer=Answerer.MIRROR_NODES,
        shows=shows,
    )


def mirror_change(
    path: str, summary: str, body: type[B_co] | RawBody[B_co], answer: Answer, **options: Any
) -> Operation[Any, B_co]:
    """Declare a POST likewise."""
    return Operation(
        "POST",
        path,
        summary,
        body=body,
        answers={200: answer},
        answerer=Answerer.MIRROR_NODES,
        **options,
    )


class MirrorCommand(Body, extra="forbid"):
    """A command to the mirror of the node's region."""

    to: Target = None


class NamedRule(MirrorCommand):
    """A topic, or the pattern of a rule."""

    source: Source
    topic: str


class NewRule(NamedRule, extra="allow", validate_by_name=True):
    """A topic rule. It may have any field of `RuleOptions`."""


class RuleRemoval(NamedRule):
    """The rule to remove."""

    override: bool = False


class RuleResumption(NamedRule):
    """The rule to resume."""

    at: Literal["earliest", "latest", "next"] | None = None


class MirrorStatusQuery(Query):
    """A sibling of 0.8.0 sends `rows`, which has no effect."""

    rows: Internal[str | None] = None


class SourceQuery(Query):
    """Names a source."""

    source: Source


class MirrorTopicQuery(SourceQuery):
    """With `scope=region` a node asks no other region, and with `scope=node` no other node."""

    to: Text
    """Target region"""
    topic: Text
    scope: Internal[str | None] = None


class MirrorHistoryQuery(MirrorTopicQuery):
    """All nodes must use the same `until_s`."""

    span_s: int = Field(900, ge=0, le=SPAN_S_MAX)
    until_s: Internal[Whole | None] = None


class RangesQuery(SourceQuery):
    """Names a topic or a pattern."""

    topic: Text
    unfinished: Repeated = Field([])
    """Go on comparing this TOPIC/PARTITION after a failback; repeatable"""


class _OffsetRange(Query):
    topic: Text
    partition: NonNegativeInt
    from_offset: NonNegativeInt
    to_offset: NonNegativeInt


class ChecksumQuery(_OffsetRange):
    """Names the records to add up."""

    region: str | None = None
    """Ask this region over the link instead"""
    schema_ids: str = ""
    """With `without`, the ids of schemas do not count"""


class RepeatsQuery(_OffsetRange, SourceQuery):
    """The fields of an `EqualRange`."""

    target: Text
    target_from: NonNegativeInt
    target_to: NonNegativeInt


class TranslationQuery(SourceQuery):
    """Names the offsets to translate."""

    topic: Text
    """Its name at the source"""
    offsets: Repeated
    """The next offset to read in each partition: 0:1200,1:950"""
    back: Flag = False
    """The offsets are those of the mirror topic"""
    to: Target = None


def _rule_change(path: str, summary: str, body: type[B_co], **options: Any) -> Operation[Any, B_co]:
    return mirror_change(path, summary, body, Answer(RuleChanged), example=ORDERS, **options)


STATUS: Final = Operation(
    "GET",
    "/mirror",
    "Mirrored topics with state and lag, topics and groups that are left out, "
    "mirror rules and their overrides, and residency rules",
    query=MirrorStatusQuery,
    answers={200: Answer(MirrorStatus)},
    answerer=Answerer.MIRROR_NODES,
    shows=Shown.NOTHING,
)
RULES: Final = mirror_read(
    "/mirror/rules",
    "The rules of topics and consumer groups, and the regions to mirror from",
    Query,
    MirrorRules,
)
ADD: Final = _rule_change(
    "/mirror", "Mirror a topic into this region", NewRule, also_audited=RuleOptions
)
REMOVE: Final = _rule_change(
    "/mirror/remove",
    "Remove a mirror rule, or with `override` only what commands stored against the file; "
    "the mirror topic stays",
    RuleRemoval,
)
PAUSE: Final = _rule_change("/mirror/pause", "Pause a mirror", NamedRule)
RESUME: Final = _rule_change(
    "/mirror/resume",
    "Resume a mirror, with `at` also where records are gone (earliest, latest) "
    "or one is refused (next); 400 if `at` applies to no partition",
    RuleResumption,
)
SETTLED: Final = mirror_read(
    "/mirror/settled",
    "Answers once this node can commit nothing that the rules forbid; nodes ask each other",
    SourceQuery,
    Direction,
)
TOPIC: Final = mirror_read(
    "/mirror/topic",
    "One mirrored topic with offsets at both ends, differing settings, and the ways out of a stop",
    MirrorTopicQuery,
    TopicDetail,
)
HISTORY: Final = mirror_read(
    "/mirror/history",
    "Lag and throughput of one mirrored topic over time, in columns",
    MirrorHistoryQuery,
    MirrorHistory,
)
RANGES: Final = mirror_read(
    "/mirror/ranges",
    "Corresponding offset ranges of a topic and its mirror topic",
    RangesQuery,
    offsets.EqualRanges,
)
CHECKSUM: Final = mirror_read(
    "/mirror/checksum",
    "Number and checksum of the records of a topic here, null if some of them are gone",
    ChecksumQuery,
    offsets.RangeChecksum,
    shows=Shown.TOPIC,
)
REPEATS: Final = mirror_read(
    "/mirror/repeats",
    "Repeats in a range of a copy that was written at least once, "
    "null if it differs in anything else",
    RepeatsQuery,
    offsets.RangeDuplicates,
    shows=Shown.TOPIC,
)
TRANSLATE: Final = mirror_read(
    "/mirror/translate",
    "Offsets of a source topic as offsets of its mirror topic here, or back",
    TranslationQuery,
    offsets.TranslatedOffsets,
)
