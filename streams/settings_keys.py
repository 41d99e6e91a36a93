"""Declares every prefix of the keys in `dwcp.settings`. Pure.

What a node advises after a loss, what its view keeps, and the table in docs/reference/topics.md
follow from these declarations.
"""

import enum
from collections.abc import Mapping
from typing import Final, Self


class SettingKind(enum.Enum):
    """Why a key was stored, which decides what an operator must do if it is lost."""

    COMMAND = "command"
    """A command changed the configuration, and repeating it stores the key again."""
    CUTOVER = "cutover"
    """A cutover, failover, failback or drill recorded a step. Repeating that is no remedy."""
    SERVICE_LOG = "service log"
    """A node recorded who writes and copies a service log, or what was deleted of it."""
    MIRROR_TOPIC = "mirror topic"
    """A node recorded what it changed of a user's topic, in order to undo it later."""
    NOTE = "note"
    """Nodes write it again when they start, or need it no more."""


_COMMAND: Final = SettingKind.COMMAND
_CUTOVER: Final = SettingKind.CUTOVER
_SERVICE_LOG: Final = SettingKind.SERVICE_LOG
_MIRROR_TOPIC: Final = SettingKind.MIRROR_TOPIC
_NOTE: Final = SettingKind.NOTE
_ALWAYS_KEPT: Final = True


def _prefix_of(key: str) -> str:
    name, slash, _ = key.partition("/")
    return name + slash


@enum.unique
class SettingPrefix(enum.StrEnum):
    """A prefix names a family of keys, and is their beginning as a string.

    For example, `SettingPrefix.PEER + "us-east"` is the key `peer/us-east`.

    Attributes:
        layout: A whole key, in which capitals stand for values. The prefix ends at its first slash.
        content: What such a key holds.
        is_always_kept: Every `SettingsView` keeps these keys from its start, which its `read`
            needs. A table that began later would make every caller wait for a whole read.
    """

    layout: str
    kind: SettingKind
    content: str
    is_always_kept: bool

    def __new__(
        cls,
        layout: str,
        kind: SettingKind,
        content: str,
        is_always_kept: bool = False,  # noqa: FBT001, FBT002 - members cannot pass keywords
    ) -> Self:
        """Make a member, whose value is the prefix alone."""
        member = str.__new__(cls, _prefix_of(layout))
        member._value_ = _prefix_of(layout)
        member.layout = layout
        member.kind = kind
        member.content = content
        member.is_always_kept = is_always_kept
        return member

    # Members and links
    PEER = ("peer/REGION", _COMMAND, "A region that has joined or left")
    DIRECTORY = ("directory/REGION", _NOTE, "What a region has announced: its neighbours and rules")
    PEER_NODES = ("peer-nodes/REGION", _NOTE, "The addresses of a peer's nodes", _ALWAYS_KEPT)
    PEER_KAFKA = (
        "peer-kafka/REGION",
        _NOTE,
        "The Kafka that last answered at a peer's addresses",
        _ALWAYS_KEPT,
    )
    FIRST_LINK = ("first-link/NAME", _NOTE, "Whether a peer has ever accepted this Kafka")
    PROBES = (
        "probes/REGION/DAY/NODE",
        _NOTE,
        "The bytes that a node has spent on probing a link",
        _ALWAYS_KEPT,
    )
    RESTRICTIONS = ("restrictions/NODE/DIGEST", _NOTE, "The restrictions in a node's file")
    RETIRED = ("retired/NODE/URL", _NOTE, "When a node stopped with no move unfinished")

    # State, tables and erasure
    BEGINNING = (
        "beginning/TOPIC_ID/NAME",
        _NOTE,
        "Left by releases up to 0.8.0, and no longer read",
        _ALWAYS_KEPT,
    )
    SURPLUS = (
        "surplus/PARTITION",
        _NOTE,
        "How far a partition that was added to `dwcp.state` is rerouted",
        _ALWAYS_KEPT,
    )
    MISPLACED = (
        "misplaced/latest",
        _NOTE,
        "About when a change was last produced to the wrong partition",
        _ALWAYS_KEPT,
    )
    SCHEMAS = ("schemas/NAME", _NOTE, "What the ids of the Schema Registry have meant")
    TABLE = ("table/TOPIC", _COMMAND, "A shared table")
    TABLE_ROWS = ("table-rows/TOPIC", _NOTE, "That a topic's records have become rows")
    TABLE_SHAPE = (
        "table-shape/TOPIC/SHAPE",
        _NOTE,
        "A format or schema that a table's input has used",
    )
    TABLE_PARTITIONS = (
        "table-partitions/TOPIC/REGION",
        _NOTE,
        "How many partitions a table's input has in another region",
    )
    TABLE_DROP = ("table-drop/TOPIC", _NOTE, "The last drop of a table, and how far it is")
    TABLE_VERDICT = ("table-verdict/TOPIC/PARTITION", _NOTE, "Whether a table's key-space is free")
    TABLE_OLD_ROWS = ("table-old-rows/TOPIC", _NOTE, "The last choice for a backlog's old rows")
    TABLE_REPLAY = (
        "table-replay/REQUEST",
        _NOTE,
        "A request to replay rows' dead letters, and its answers",
    )
    TABLE_ERASED = (
        "table-erased/TOPIC/REQUEST",
        _NOTE,
        "The offsets of an input before which a subject is erased",
    )
    UNDO = ("undo/DIGEST", _NOTE, "The times of an undo that is not finished", _ALWAYS_KEPT)
    ERASURE = ("erasure/REQUEST", _NOTE, "An erasure, and each region's report")

    # Mirror rules
    MIRROR = ("mirror/SOURCE/TOPIC", _COMMAND, "A mirror rule, or its removal")
    MIRROR_OPTIONS = ("mirror-options/SOURCE/TOPIC", _COMMAND, "That rule's further options")
    MIRROR_EXTENDED = (
        "mirror-extended/SOURCE/TOPIC",
        _COMMAND,
        "A whole rule with `regex`, `exclude`, `at` or `as`",
    )
    GROUP = ("group/GROUP", _COMMAND, "The home of a consumer group or pattern")
    RULE_FIRST_USED = (
        "rule-first-used/SOURCE/TOPIC",
        _NOTE,
        "The time that `at: latest` means in a file's rule",
    )
    SELECTION = ("selection/DIGEST", _NOTE, "What a process's file selects")
    TOPIC_ORDER = ("topic-order/ID", _NOTE, "The numbering of mirrored partitions")
    SOURCE_CLUSTER = (
        "source-cluster/SOURCE",
        _NOTE,
        "The accepted successor of a source's cluster",
    )
    SOURCE_KEYS = ("source-keys/SOURCE", _NOTE, "Whether a source without a link has regional keys")
    SOURCE_VERIFIED = (
        "source-verified/SOURCE/NODE",
        _NOTE,
        "A hash of the settings that have reached a source",
        _ALWAYS_KEPT,
    )

    # Mirror topics
    MIRROR_MARK = (
        "mirror-mark/COPY/SOURCE/TOPIC",
        _NOTE,
        "Which rule fills a topic, and where its records have been",
    )
    MIRROR_RENAMED = ("mirror-renamed/COPY", _NOTE, "The source of a topic that `as` has named")
    SAME_NAME = ("same-name/SOURCE/TOPIC", _NOTE, "That a copy has the name of its source")
    MIRROR_ORIGIN = (
        "mirror-origin/COPY/COPY_ID/ORIGIN/TOPIC",
        _NOTE,
        "The residency rule that a copy has inherited",
    )
    MIRROR_ORIGINS = (
        "mirror-origins/searched",
        _NOTE,
        "That the positions were searched for copies without such a rule",
    )
    ACLS = ("acls/TOPIC", _MIRROR_TOPIC, "The ACLs that `follow_acls` has copied, and may revoke")
    SAVED_SETTING = (
        "saved-setting/TOPIC/SETTING",
        _MIRROR_TOPIC,
        "The settings that a topic gets at its promotion",
    )

    # Cutovers and failovers
    MIRROR_CUTOVER = (
        "mirror-cutover/SOURCE/TOPIC",
        _CUTOVER,
        "A cutover into this region, and its last step",
    )
    MIRROR_ABORT = ("mirror-abort/SOURCE/TOPIC", _CUTOVER, "That such a cutover was aborted")
    MIRROR_ABORT_ANNOUNCED = (
        "mirror-abort-announced/ID",
        _CUTOVER,
        "An abort that may still be refused",
    )
    MIRROR_DEPARTURE = ("mirror-departure/TARGET/TOPIC", _CUTOVER, "A cutover out of this region")
    MIRROR_DEPARTURE_ACTION = (
        "mirror-departure-action/ACTION/TARGET/TOPIC",
        _CUTOVER,
        "The last attempt in which it was handed over, or aborted",
    )
    MIRROR_REVERSED = ("mirror-reversed/SOURCE/TOPIC", _CUTOVER, "Where the mirror back begins")
    TAKEN_BACK = (
        "taken-back/TARGET/TOPIC",
        _CUTOVER,
        "That a topic was promoted by force after its handover",
    )
    MIRROR_ACL = ("mirror-acl/ACL", _CUTOVER, "An ACL that a grant or a fence has added")
    MIRROR_DRILL = ("mirror-drill/SOURCE", _CUTOVER, "The result of the last drill")
    GROUP_MOVE = ("group-move/GROUP/NUMBER", _CUTOVER, "The report of a group's failover")
    GROUP_RELOCATION = (
        "group-relocation/SOURCE/GROUP",
        _CUTOVER,
        "The last move of a group that no rule names",
    )
    GROUP_OFFSETS = (
        "group-offsets/SOURCE/OWN_GROUP/WRITER/PAGE",
        _NOTE,
        "The offsets of such groups, for a failover",
    )
    FAILOVER = ("failover/SOURCE", _CUTOVER, "What `dwcp failover` has moved, for the failback")
    FAILOVER_PAGE = ("failover-page/SOURCE/PAGE", _CUTOVER, "The names in that record")

    # Service logs
    SERVICE_LOG = (
        "service-log/LOG/REGION",
        _SERVICE_LOG,
        "A target of a log, and whether it has its mirror rule",
    )
    SERVICE_LOG_EXPLICIT = (
        "service-log-explicit/LOG",
        _SERVICE_LOG,
        "That only appends over HTTP choose a log's targets",
    )
    SERVICE_LOG_CLAIM = (
        "service-log-claim/LOG",
        _SERVICE_LOG,
        "Whether a log's service relies on failover, so that no other region may use its name",
    )
    SERVICE_LOG_NAMES = (
        "service-log-names/ORIGIN",
        _NOTE,
        "The logs that another region writes, and which of them residency keeps there",
    )
    SERVICE_LOG_MEMBER = (
        "service-log-member/LOG/REGION",
        _SERVICE_LOG,
        "A region that may take a log over",
    )
    SERVICE_LOG_EPOCH = (
        "service-log-epoch/LOG/NUMBER/ORIGIN",
        _SERVICE_LOG,
        "The beginning of an epoch",
    )
    SERVICE_LOG_REMNANT = (
        "service-log-remnant/TOPIC/TOPIC_ID/OFFSET",
        _SERVICE_LOG,
        "What is left in a former origin's topic",
    )
    INHERITED_RESIDENCY = (
        "inherited-residency/TOPIC/ORIGIN",
        _SERVICE_LOG,
        "Where an origin lets a log go",
    )
    TRIMMED = (
        "trimmed/TOPIC/TOPIC_ID/OFFSET",
        _SERVICE_LOG,
        "A trim, which the mirror may pass",
        _ALWAYS_KEPT,
    )

    # The topic itself
    LOST = ("lost/settings", _NOTE, "The keys of commands that this topic has lost")
    END_OF_SEGMENT = (
        "end-of-segment/",
        _NOTE,
        "Nothing: it closes a segment, so that Kafka compacts it",
    )


def kind_of(key: str) -> SettingKind | None:
    """Return the kind of a key; None if this release does not know its prefix."""
    return _KINDS.get(_prefix_of(key))


_KINDS: Final[Mapping[str, SettingKind]] = {prefix: prefix.kind for prefix in SettingPrefix}
