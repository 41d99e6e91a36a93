"""Drills, promotions, reversals, and the steps of a cutover."""

import json
from enum import StrEnum
from typing import Annotated, Final, Literal

from pydantic import BeforeValidator, Field, WithJsonSchema

from streams.mirror.answers import cutover
from streams.mirror.answers.groups import DrillFinished, DrillProgress, ForgottenAcls
from streams.mirror.cutover.answers import HandoverAnswer, StepAnswer, TopicPromotion, TopicReversal
from streams.mirror.cutover.plan import HandoverRequest, Plan, Request, Step
from streams.mirror.rights.policy import Hints
from streams.mirror.stranded.model import Choice, Reconciliation
from streams.web.api.common import EndMarker, Error
from streams.web.api.fields import (
    Flag,
    Internal,
    Items,
    LenientFlag,
    Query,
    Remedy,
    Repeated,
    Whole,
)
from streams.web.api.mirror import (
    MirrorCommand,
    NamedRule,
    Source,
    SourceQuery,
    mirror_change,
    mirror_read,
)
from streams.web.api.operation import LINES, Answer, DryRun, RawBody

PRINCIPALS_MAX: Final = 200

_Name = Annotated[str, Field(max_length=1_000), Remedy("write it as ACLs do, such as User:billing")]
_Principal = Annotated[_Name, Field(pattern=r"^[^:]+:[\s\S]")]
_PrincipalOrAll = Annotated[_Name, Field(pattern=r"^(\*$|[^:]+:[\s\S])")]
_Producers = Annotated[list[_Principal], Field(max_length=PRINCIPALS_MAX)]


def _one_of(kind: type[StrEnum]) -> BeforeValidator:
    """Commands send an empty text for a choice that is not made."""

    def convert(text: str) -> StrEnum | None:
        if text not in ("", *kind):
            raise ValueError(f"choose one of {', '.join(kind)}")
        return kind(text) if text else None

    return BeforeValidator(convert, json_schema_input_type=kind | Literal[""])


class CutoverQuery(Query):
    """`cutover` is `FROM/TO/TOPIC`. A request of a cutover that is aborted has no effect."""

    cutover: Internal[str | None] = None


class PromotionQuery(CutoverQuery):
    """The operator's word is in the URL, because a node of 0.8.0 refuses it in the body."""

    producers_stopped: Flag = False
    """No producer writes at the source any more. Needed without `force`"""
    even_if_reachable: Flag = False
    """With `force`, promote although the source still answers"""


class ReversalQuery(CutoverQuery):
    """`show` chooses the type of the body."""

    show: Annotated[str, WithJsonSchema({"type": "string", "enum": ["settings"]})] = ""
    """In a dry run for `from` and `topics`, list only the changes to their settings"""


class ReconciliationQuery(CutoverQuery):
    """A misspelt `only` must not append."""

    only: Literal["schemas"] | None = None
    """Compare, and register the records' schemas, but append nothing"""


class CutoverStepQuery(Query):
    """`handover` is in the URL, where nodes and commands of 0.8.0 have it."""

    handover: LenientFlag = False
    """The caller records the handover at the source"""
    producers_stopped: Flag = False
    """No producer writes at the source any more. Needed if the plan has `unfenced`"""


class LocalQuery(SourceQuery):
    """Names the source whose rules count."""

    before_ms: Whole | None = None
    """List only the topics that a rule selects, and that had records before this Unix time"""


class UncopiedQuery(SourceQuery):
    """Names the topics to examine."""

    topic: Repeated
    """Repeatable"""


class TopicOrder(NamedRule):
    """The topics to promote or reverse; `only` narrows a pattern to some names."""

    force: bool = False
    only: Items[str] = Field([])


class _Hinted(MirrorCommand):
    ignore: list[_PrincipalOrAll] = Field([], max_length=PRINCIPALS_MAX + 1)  # and `*`
    """Principals that are no applications; `*` for all"""
    open: Items[str] = Field([])
    """Regions with `allow.everyone.if.no.acl.found=true`; `closed` names those without"""
    closed: Items[str] = Field([])

    @property
    def hints(self) -> Hints:
        return Hints(tuple(self.ignore), tuple(self.open), tuple(self.closed))


class DrillRequest(_Hinted):
    """The region whose loss to rehearse. With `grant`, the missing ACLs are added first."""

    source: Source
    grant: bool = False


class FenceRequest(_Hinted):
    """The topics of `region` to fence."""

    region: str
    topics: Items[str] = Field([])
    producers: _Producers = Field([])
    lift: bool = False


class StrandedRequest(_Hinted, NamedRule):
    """Where a page of stranded records begins."""

    partition: int = 0
    offset: int = 0


class PromotedTopics(_Hinted):
    """Topics that were mirrored from a region."""

    source: Source
    topics: Items[str] = Field([])


class SettingsQuestion(PromotedTopics):
    """The topics that would be mirrored back, for `show=settings`."""

    keep_retention: Items[str] = Field([])


class CutoverStep(_Hinted, Request, validate_by_name=False):
    """A cutover's options, the `step` that it has reached, and what it is `waiting` for."""

    step: Annotated[Step | None, _one_of(Step)] = None
    stranded: Annotated[Choice | None, _one_of(Choice)] = None
    producers: _Producers = Field([])


class HandoverCommand(MirrorCommand, HandoverRequest, strict=False):
    """An `action` of the cutover of `topic` to `target`. `abort` also lifts the fence."""


class ReconcileCommand(MirrorCommand, Reconciliation, strict=False):
    """The partitions to compare for each of `choices`, or for which to carry out one."""


LOCAL: Final = mirror_read(
    "/mirror/local",
    "The topics that are in service here, and the consumer groups, with the rules that select them",
    LocalQuery,
    cutover.LocalNames,
)
UNCOPIED: Final = mirror_read(
    "/mirror/uncopied",
    "Which topics hold records that the source's topics of the same names lack",
    UncopiedQuery,
    cutover.UncopiedTopics,
)
PROMOTE: Final = mirror_change(
    "/mirror/promote",
    "Make a same-named mirror topic a normal topic, unless it may lack records",
    TopicOrder,
    Answer(TopicPromotion),
    example={"from": "eu-west", "topic": "orders", "force": False},
    query=PromotionQuery,
    dry_run=DryRun.IN_URL,
)
REVERSE: Final = mirror_change(
    "/mirror/reverse",
    "Mirror a topic that another region has promoted back to here, and list what never left",
    RawBody(json.loads, TopicOrder | SettingsQuestion),
    Answer(TopicReversal, cutover.PlannedSettings),
    example={"from": "us-east", "topic": "orders", "force": False},
    query=ReversalQuery,
    dry_run=DryRun.IN_URL,
)
FORGET_ACLS: Final = mirror_change(
    "/mirror/forget-acls",
    "Stop reporting the grants and fences that have disappeared or cannot be checked",
    MirrorCommand,
    Answer(ForgottenAcls),
    example={},
)
DRILL: Final = mirror_change(
    "/mirror/drill",
    "Rehearse the loss of a source; answers with JSON lines of progress, and last the report",
    DrillRequest,
    Answer(DrillFinished, DrillProgress, EndMarker, Error, media_type=LINES),
    example={"from": "eu-west", "grant": False},
)
CUTOVER: Final = mirror_change(
    "/mirror/cutover",
    "Store the step that a cutover has reached; grant and aborting are also carried out",
    CutoverStep,
    Answer(Plan, StepAnswer),
    example={"from": "eu-west", "topic": "orders", "step": "fence", "begin": True},
    query=CutoverStepQuery,
    dry_run=DryRun.IN_URL,
    dry_run_text="Return the plan",
)
FENCE: Final = mirror_change(
    "/mirror/fence",
    "Deny producers their writes to topics, or lift that",
    FenceRequest,
    Answer(cutover.FenceAcls),
    example={"region": "eu-west", "topics": ["orders"], "lift": False},
    query=CutoverQuery,
    dry_run=DryRun.IN_URL,
)
HANDOVER: Final = mirror_change(
    "/mirror/handover",
    "At the source of a cutover, record its beginning, handover or end, "
    "or abort it without the target",
    HandoverCommand,
    Answer(HandoverAnswer),
    example={"target": "eu-west", "topic": "orders", "action": "abort"},
    dry_run=DryRun.IN_URL,
)
# A POST, so that it is audited and needs the write permission.
STRANDED: Final = mirror_change(
    "/mirror/stranded",
    "A page of the records that never reached the region which has promoted a topic",
    StrandedRequest,
    Answer(cutover.StrandedPage),
    example={"from": "us-east", "topic": "orders", "partition": 0, "offset": 0},
)
RECONCILE: Final = mirror_change(
    "/mirror/reconcile",
    "In the surviving region, replay or skip the stranded records of a cutover plan's divergences",
    ReconcileCommand,
    Answer(cutover.Findings),
    example={"home": "eu-west", "choices": ["skip"], "partitions": []},
    query=ReconciliationQuery,
    dry_run=DryRun.IN_URL,
    dry_run_text="Say what each choice would do",
)
UNDO_SETTINGS: Final = mirror_change(
    "/mirror/settings/undo",
    "Give promoted topics their timestamp settings back",
    PromotedTopics,
    Answer(cutover.SettingsWarnings),
    example={"from": "us-east", "topics": ["orders"]},
)
