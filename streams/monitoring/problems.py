"""What a module reports when something is wrong. Pure.

Status, `dwcp status --check`, the metrics and the console show these problems, and judge nothing
themselves.
"""

from collections.abc import Collection
from dataclasses import dataclass, field
from enum import StrEnum, auto
from typing import Final, NamedTuple, NotRequired

from typing_extensions import TypedDict

from schemas.safe_text import without_values

NODE: Final = "node"  # in place of a module


class Severity(StrEnum):
    """How much a problem matters, the least first. All but a warning fail `--check`."""

    WARNING = auto()  # a risk; everything still works
    UNKNOWN = auto()  # something has not been checked yet
    DEGRADED = auto()  # a part of the module's work is not done
    FAILED = auto()  # none of it is done


class ProblemKind(StrEnum):
    """What is wrong. Programs and alert rules rely on these names."""

    # Links and routes
    LINK_DOWN = auto()
    LINK_REFUSED = auto()
    LINK_STALLED = auto()
    ADDRESS_DOWN = auto()
    PARTITIONS_UNREACHED = auto()
    PARTITIONS_UNSENT = auto()
    NO_ROUTE = auto()
    LOG_FORKED = auto()
    STATE_TRANSFER = auto()
    FALLBACK_IN_USE = auto()
    FALLBACK_FAILED = auto()
    FALLBACK_UNTRIED = auto()
    REGION_UNLISTED = auto()
    ADDRESS_OVERRIDDEN = auto()
    CERTIFICATE_EXPIRED = auto()
    CERTIFICATE_EXPIRING = auto()
    CERTIFICATE_UNUSABLE = auto()
    UNITS_REFUSED = auto()
    # State
    STATE_TOO_OLD = auto()
    PEER_BEHIND = auto()
    PARTITION_STOPPED = auto()
    STATE_DIFFERED = auto()
    STATE_INCOMPLETE = auto()
    RESTRICTED_DATA_HELD = auto()
    OPEN_TRANSACTION = auto()
    CLOCK_SKEW = auto()
    MERGE_RULES = auto()
    MERGED_TOPIC = auto()
    TABLE_TROUBLE = auto()
    CLEAR_TEXT = auto()
    CHANGES_MISPLACED = auto()
    REGISTRY_UNAVAILABLE = auto()
    # The mirror and service logs
    TOPIC_NOT_MIRRORED = auto()
    TOPIC_TOO_OLD = auto()
    TOPIC_MAY_DIFFER = auto()
    TOPIC_UNWRITTEN = auto()
    RETENTION_RISK = auto()
    SOURCE_DOWN = auto()
    SOURCE_UNVERIFIED = auto()
    GROUPS_NOT_SYNCED = auto()
    LOG_TROUBLE = auto()
    LOG_TOO_OLD = auto()
    # Other modules, and the node
    GROUP_STOPPED = auto()
    GROUP_FILLING = auto()
    PLACEMENT_FAILED = auto()
    MOVE_IN_DOUBT = auto()
    FAILED_OVER = auto()
    SPLIT_BRAIN = auto()
    KAFKA_UNREADABLE = auto()
    FOREIGN_CLUSTER = auto()
    SETTINGS_LOST = auto()
    KEYS_AT_RISK = auto()
    TOO_FEW_REPLICAS = auto()
    ERASURE_UNCONFIRMED = auto()
    MASTER_KEY_MISSING = auto()
    CREDENTIAL_UNUSABLE = auto()
    FORWARDING_REFUSED = auto()
    PLAIN_ADDRESS = auto()
    NAME_SHARED = auto()
    RESTRICTIONS_DIFFER = auto()
    RESTRICTIONS_UNSHARED = auto()
    RESTRICTION_INEFFECTIVE = auto()
    MEMORY_HIGH = auto()
    MEMORY_TIGHT = auto()
    MEMORY_UNKNOWN = auto()
    TASK_FAILING = auto()
    NOT_READY = auto()
    NOT_CHECKED = auto()
    OTHER = auto()


_USUAL_REMEDIES: Final = {
    ProblemKind.LINK_DOWN: "check that the peer runs, its address in `peers`, and the firewall",
    ProblemKind.LINK_REFUSED: (
        "check that `peers` has the port of the peer's `link.listen`; compare `cluster`, "
        "`link.tls` and `state.partition_count` of both regions; "
        "`dwcp certs show` checks the certificates"
    ),
    ProblemKind.LINK_STALLED: "check the proxies, balancers and firewalls on the way to that peer",
    ProblemKind.ADDRESS_DOWN: "check the node at that address, or remove it from `peers`",
    ProblemKind.PARTITIONS_UNSENT: "run `dwcp status` in that region, which names what it needs",
    ProblemKind.LOG_FORKED: (
        "stop the writers of that region, and accept nothing; `dwcp topics salvage --help` shows "
        "how to keep both histories"
    ),
    ProblemKind.NO_ROUTE: "restore a link on the way from that region: see `dwcp federation list`",
    ProblemKind.STATE_TRANSFER: "wait for it; `dwcp federation list` shows its progress",
    ProblemKind.FALLBACK_IN_USE: "restore the link: see `dwcp status` in that region",
    ProblemKind.FALLBACK_FAILED: "restore the link, or correct `fallback.kafka`",
    ProblemKind.FALLBACK_UNTRIED: (
        "if that lasts, check `fallback.kafka`, its login and the firewall"
    ),
    ProblemKind.CERTIFICATE_UNUSABLE: "correct the files before the node restarts",
    ProblemKind.UNITS_REFUSED: "look for `link.rewound` in this node's log, and check the network",
    ProblemKind.PARTITION_STOPPED: (
        "check this region's Kafka; if a topic is damaged, `dwcp topics --help` lists the ways out"
    ),
    ProblemKind.STATE_DIFFERED: (
        "confirm the repair with `dwcp state verify`, then restart this node"
    ),
    ProblemKind.OPEN_TRANSACTION: (
        "restart the producer with the same `transactional.id`, which ends its transaction"
    ),
    ProblemKind.MERGE_RULES: (
        "run every node of every region with this release and `state.merge_rules: 2`"
    ),
    ProblemKind.MERGED_TOPIC: "check the topic dwcp.merged, and `state.merged_topic` at each node",
    ProblemKind.TABLE_TROUBLE: "see `dwcp table list`",
    ProblemKind.CLEAR_TEXT: "give that writer the encryption keys, and write the entities again",
    ProblemKind.REGISTRY_UNAVAILABLE: "check the Schema Registry, and `state.schema_registry`",
    ProblemKind.TOPIC_NOT_MIRRORED: "see `dwcp mirror status`",
    ProblemKind.TOPIC_TOO_OLD: (
        "if `dwcp mirror status` expects no catch-up, add bandwidth or nodes"
    ),
    ProblemKind.TOPIC_MAY_DIFFER: (
        "compare it with `dwcp mirror verify`; `dwcp mirror resume` accepts a past difference"
    ),
    ProblemKind.TOPIC_UNWRITTEN: "check that topic, and this node's permission to write it",
    ProblemKind.SOURCE_DOWN: "check the source's brokers, and the network",
    ProblemKind.SOURCE_UNVERIFIED: "check the source's address, login and permissions",
    ProblemKind.GROUPS_NOT_SYNCED: "see `dwcp mirror groups`",
    ProblemKind.LOG_TROUBLE: "run `dwcp log list` here and in the log's other regions",
    ProblemKind.GROUP_STOPPED: "if that lasts, check this region's Kafka and its other nodes",
    ProblemKind.PLACEMENT_FAILED: "check that task graph, and see this node's log",
    ProblemKind.KAFKA_UNREADABLE: "check this region's brokers, and this node's login",
    ProblemKind.ERASURE_UNCONFIRMED: "mend that region, or evict it if it is gone for good",
    ProblemKind.KEYS_AT_RISK: "check the topic dwcp.keys, and keep this node running meanwhile",
    ProblemKind.MASTER_KEY_MISSING: (
        "copy the file of `encryption.keys` from a node that has this key; no restart is needed"
    ),
    ProblemKind.CREDENTIAL_UNUSABLE: "correct the files before the node restarts",
    ProblemKind.PLAIN_ADDRESS: "use https://, and restart this node",
    ProblemKind.NAME_SHARED: "restart them with distinct names",
    ProblemKind.MEMORY_UNKNOWN: "set `memory.budget_mib`, and restart this node",
    ProblemKind.TASK_FAILING: "the node tries again by itself; if that lasts, see its log",
    ProblemKind.NOT_READY: "wait; if that lasts, see this node's log",
    ProblemKind.NOT_CHECKED: "wait; if that lasts, see `dwcp mirror status`",
}


class Dependency(NamedTuple):
    """Something that several parts of a node rely on."""

    name: str
    region: str = ""


OWN_KAFKA: Final = Dependency("kafka")


def link_with(region: str) -> Dependency:
    """Return the link with a region, in both directions."""
    return Dependency("link", region)


def kafka_of(region: str) -> Dependency:
    """Return another region's Kafka, as far as the mirror can read it."""
    return Dependency("kafka", region)


def state_of(region: str) -> Dependency:
    """Return the arrival of a region's state, on whichever route."""
    return Dependency("state", region)


def service_in(region: str) -> Dependency:
    """Return a region's place as the home of its applications."""
    return Dependency("service", region)


def problem_id(kind: ProblemKind, region: str) -> str:
    """Return the `id` of a problem with another region, or of the node's own without one."""
    return f"{kind}/{region}" if region else kind.value


class ProblemRow(TypedDict):
    """One thing that is wrong at a node."""

    module: str
    """A key of `modules`, or `node`"""
    kind: str
    """A stable name, such as `link_down`; later releases add more"""
    severity: str
    """`warning`, `unknown`, `degraded` or `failed`; a warning leaves the node healthy"""
    cause: str
    remedy: str
    id: NotRequired[str]
    """Given if others can follow from it, such as `link_down/eu-west`"""
    follows_from: NotRequired[str]
    """The `id` of the problem that explains this one"""
    consequences: NotRequired[int]
    """How many problems follow from this one, listed or not"""


@dataclass(frozen=True, slots=True)
class Problem:
    """One thing that is wrong at a node.

    Attributes:
        module: A key of the status' `modules`, such as `links`; or `NODE`.
        cause: What was observed, as a clause without a full stop.
        remedy: What to do about it, if not the usual thing for its kind.
        breaks: What it puts out of order; all of it concerns one region.
        needs: What would explain it by being out of order, the likeliest first.
        follows_from: Filled in by `streams.monitoring.causes`; `consequences` likewise.
    """

    module: str
    kind: ProblemKind
    severity: Severity
    cause: str
    remedy: str = ""
    breaks: tuple[Dependency, ...] = field(default=(), kw_only=True)
    needs: tuple[Dependency, ...] = field(default=(), kw_only=True)
    follows_from: str = field(default="", kw_only=True)
    consequences: int = field(default=0, kw_only=True)

    def __post_init__(self) -> None:
        """Take users' values out of the errors that it quotes."""
        object.__setattr__(self, "cause", without_values(self.cause))

    def __str__(self) -> str:
        """Return its part of a module's `cause`."""
        return f"{self.cause}: {self.remedy}" if self.remedy else self.cause

    @property
    def id(self) -> str:
        """The name by which its consequences refer to it; empty if it can have none."""
        return problem_id(self.kind, self.breaks[0].region) if self.breaks else ""

    def to_json(self) -> ProblemRow:
        """Return its row of the status."""
        row = ProblemRow(
            module=self.module,
            kind=self.kind.value,
            severity=self.severity.value,
            cause=self.cause,
            remedy=self.remedy or _USUAL_REMEDIES.get(self.kind, "see this node's log"),
        )
        if self.id:
            row["id"] = self.id
        if self.follows_from:
            row["follows_from"] = self.follows_from
        if self.consequences:
            row["consequences"] = self.consequences
        return row


def name_partitions(partitions: Collection[int]) -> str:
    """Return `partition 3`, or `partitions 0-3,7`."""
    return f"{'partition' if len(partitions) == 1 else 'partitions'} {number_ranges(partitions)}"


def number_ranges(numbers: Collection[int]) -> str:
    """Return numbers in few letters: 0-3,7."""
    runs: list[list[int]] = []
    for number in sorted(numbers):
        if runs and runs[-1][-1] == number - 1:
            runs[-1][1:] = [number]
        else:
            runs.append([number])
    return ",".join("-".join(map(str, run)) for run in runs) or "none"
