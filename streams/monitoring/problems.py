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
from schemas.wording import plural

NODE: Final = "node"  # in place of a module


class Severity(StrEnum):
    """How much a problem matters, the least first. All but a warning fail `--check`."""

    WARNING = auto()
    """There is a risk, but everything works."""
    UNKNOWN = auto()
    """Something has not been checked yet."""
    DEGRADED = auto()
    """A part of the module's work is not done."""
    FAILED = auto()
    """The module cannot do its work."""


class ProblemKind(StrEnum):
    """What is wrong. Programs and alert rules rely on these names.

    The docstrings are published in docs/reference/status.md, which lists warnings apart.
    """

    # Links and routes
    LINK_DOWN = auto()
    """A peer cannot be reached."""
    LINK_REFUSED = auto()
    """A peer answers, but one side refuses the link."""
    LINK_STALLED = auto()
    """A link is open, but reports an error."""
    ADDRESS_DOWN = auto()
    """Warning: One address of a peer does not answer, but another does."""
    PARTITIONS_UNREACHED = auto()
    """Some partitions have no link with the peer's node that holds them."""
    PARTITIONS_UNSENT = auto()
    """This region cannot send some partitions of its state to a peer."""
    NO_ROUTE = auto()
    """A region's state does not arrive on any route."""
    LOG_FORKED = auto()
    """A region's state log differs from the copy that was made of it."""
    STATE_TRANSFER = auto()
    """A region is getting a whole copy of the state."""
    FALLBACK_IN_USE = auto()
    """A link is down, and the peer's state comes by the fallback."""
    FALLBACK_FAILED = auto()
    """A link is down, and the fallback does not work either."""
    FALLBACK_UNTRIED = auto()
    """Warning: The fallback to a peer's Kafka is not known to work. The node tries it every 5
    minutes."""
    REGION_UNLISTED = auto()
    """Warning: A region that is not in `peers` tries to link, or a neighbour forwards it."""
    REGION_CUT_OFF = auto()
    """A region has linked without being in `peers`, as 0.8.0 allowed, and is refused now."""
    BOTH_WAIT = auto()
    """Two regions have marked each other `dials-in`, so neither dials."""
    ADDRESS_OVERRIDDEN = auto()
    """Warning: A peer is dialled at the address that a `join` stored, and not at the file's."""
    CERTIFICATE_EXPIRED = auto()
    """A certificate has expired, or is not valid yet."""
    CERTIFICATE_EXPIRING = auto()
    """Warning: A certificate expires within 14 days."""
    CERTIFICATE_UNUSABLE = auto()
    """Warning: A certificate's files cannot be loaded, so the node keeps the earlier one."""
    UNITS_REFUSED = auto()
    """A peer cannot decode some of what this node sends."""
    # State
    STATE_TOO_OLD = auto()
    """Another region's state is over 30 s old here."""
    PEER_BEHIND = auto()
    """A peer is over 30 s behind this region's state."""
    PARTITION_STOPPED = auto()
    """A state partition cannot go on."""
    STATE_DIFFERED = auto()
    """Two regions have applied the same changes, but their entities differed."""
    STATE_INCOMPLETE = auto()
    """Warning: This region may lack some changes."""
    RESTRICTED_DATA_HELD = auto()
    """Warning: A region still holds data that a residency rule keeps from it."""
    OPEN_TRANSACTION = auto()
    """An open transaction holds up a state partition."""
    CLOCK_SKEW = auto()
    """The node's clock is over 1 s off its brokers', or another region's records are stamped in the
    future. In the second case, that region's staleness is unknown, tombstones are kept, and
    overwriting its changes may fail. `clocks` in `/status` has the figures."""
    MERGED_TOPIC = auto()
    """`dwcp.merged` cannot be kept up to date."""
    TABLE_TROUBLE = auto()
    """A table cannot be loaded or published, or is over 30 s behind. Its open dead letters are only
    a warning."""
    CLEAR_TEXT = auto()
    """An encrypted key-space has unencrypted changes."""
    CHANGES_MISPLACED = auto()
    """A producer writes changes to the wrong partition. That is only a warning while they are
    passed on in time."""
    DEAD_LETTERS = auto()
    """Warning: Invalid records were set aside, and are neither replayed nor discarded yet."""
    REGISTRY_UNAVAILABLE = auto()
    """The Schema Registry of state cannot be used."""
    # The mirror and service logs
    TOPIC_NOT_MIRRORED = auto()
    """A mirrored topic is not being copied. Its cause says why."""
    TOPIC_TOO_OLD = auto()
    """A mirror topic is over 30 s behind."""
    TOPIC_MAY_DIFFER = auto()
    """Warning: A mirror topic may differ from its source."""
    TOPIC_UNWRITTEN = auto()
    """MirrorMaker's heartbeats or checkpoints cannot be written."""
    RETENTION_RISK = auto()
    """Warning: Retention may delete uncopied records within 6 hours, or one of DWCP's topics
    could lose records or keep erased ones."""
    SOURCE_DOWN = auto()
    """No broker of a source answers."""
    SOURCE_UNVERIFIED = auto()
    """The settings of a source that is read directly have not worked yet."""
    GROUPS_NOT_SYNCED = auto()
    """The offsets of some consumer groups are not synced."""
    LOG_TROUBLE = auto()
    """A service log has stopped, or does not reach one of its targets."""
    LOG_TOO_OLD = auto()
    """A target is over 30 s behind a service log."""
    # Other modules, and the node
    GROUP_STOPPED = auto()
    """A consensus group cannot serve its keys and locks."""
    GROUP_FILLING = auto()
    """A consensus group is at least 80 % full. `consensus_usage` in `/status` has the figures."""
    PLACEMENT_FAILED = auto()
    """A task graph could not be placed."""
    MOVE_IN_DOUBT = auto()
    """It is unknown in which region a moved guest runs."""
    FAILED_OVER = auto()
    """Warning: A region serves in place of another one, until the failback."""
    SPLIT_BRAIN = auto()
    """After a failover, applications have written in the old home within the last minute."""
    KAFKA_UNREADABLE = auto()
    """The node cannot read its own region's Kafka."""
    FOREIGN_CLUSTER = auto()
    """Warning: A broker's address leads to another Kafka cluster."""
    SETTINGS_LOST = auto()
    """`dwcp.settings` has lost what commands or nodes had stored."""
    KEYS_AT_RISK = auto()
    """`dwcp.keys` does not safely hold the encryption keys."""
    TOO_FEW_REPLICAS = auto()
    """Warning: DWCP's topics have too few replicas."""
    ERASURE_UNCONFIRMED = auto()
    """Warning: A region has not confirmed an erasure."""
    MASTER_KEY_MISSING = auto()
    """The node lacks a master key that some encryption keys need."""
    CREDENTIAL_UNUSABLE = auto()
    """A password, token or other credential cannot be used."""
    FORWARDING_REFUSED = auto()
    """Another node of the region refuses this node's bearer token or certificate."""
    PLAIN_ADDRESS = auto()
    """An address uses http:// where it has to be encrypted."""
    NAME_SHARED = auto()
    """Several nodes have the same name. `namesakes` in `/status` lists them."""
    RESTRICTIONS_DIFFER = auto()
    """Warning: The nodes of this region have different residency or encryption settings."""
    RESTRICTIONS_UNSHARED = auto()
    """The node cannot make sure that all nodes of its region obey the same restrictions."""
    RESTRICTION_INEFFECTIVE = auto()
    """Warning: A restriction may not do what you meant, for example because it names an unknown
    region."""
    MEMORY_HIGH = auto()
    """The node uses 85 % of its memory budget."""
    MEMORY_TIGHT = auto()
    """Warning: The node would reach 85 % of its memory budget if another node were lost."""
    MEMORY_UNKNOWN = auto()
    """The node cannot read its memory limit."""
    TASK_FAILING = auto()
    """A background task keeps failing. The cause begins with the event to look for in the node's
    log, such as `forecast.failed`."""
    NOT_READY = auto()
    """The node does not serve yet."""
    NOT_CHECKED = auto()
    """Something has not been checked yet, such as a mirrored topic."""
    OTHER = auto()
    """A node reports that a module is not well, without naming a kind."""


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
    ProblemKind.MERGED_TOPIC: "check the topic dwcp.merged, and `state.merged_topic` at each node",
    ProblemKind.TABLE_TROUBLE: "see `dwcp table list`",
    ProblemKind.CLEAR_TEXT: "give that writer the master key, and put the entities again",
    ProblemKind.DEAD_LETTERS: (
        "see `dwcp deadletter list`, correct their producer, and replay or discard them"
    ),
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
    return f"{plural(len(partitions), 'partition')} {number_ranges(partitions)}"


def number_ranges(numbers: Collection[int]) -> str:
    """Return numbers in few letters: 0-3,7."""
    runs: list[list[int]] = []
    for number in sorted(numbers):
        if runs and runs[-1][-1] == number - 1:
            runs[-1][1:] = [number]
        else:
            runs.append([number])
    return ",".join("-".join(map(str, run)) for run in runs) or "none"
