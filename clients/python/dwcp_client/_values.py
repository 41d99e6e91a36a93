"""What calls take, return and raise."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

Document = dict[str, Any]
OnStale = Literal["serve", "wait", "forward", "fail"]
Wait = Literal["none", "one", "majority", "all"]


class DwcpError(Exception):
    """A node refused a request or could not be reached.

    Decide by `reason`, because messages can change. Most reasons are a node's. The client adds
    `Unreachable` if no node answered, `BadAnswer` if a proxy has changed the answer, and
    `InvalidToken` if no HTTP header can carry the bearer token.

    Attributes:
        reason: What kind of error, in one word, such as `PreconditionFailed`.
        status: HTTP status; 0 if no answer came. A write with 409 does not fit its entity, and
            repeating it does not help.
        details: The whole answer, such as `last_index` of a log that refused entries.
        is_outcome_unknown: The write may have been applied nevertheless. Repeating it could apply
            it twice, unless you gave your own `idempotency_key`.
    """

    def __init__(self, reason: str, message: str, status: int = 0) -> None:
        super().__init__(message)
        self.reason = reason
        self.status = status
        self.details: dict[str, Any] = {}
        self.is_outcome_unknown = False


class LogEntry(NamedTuple):
    """An entry of a service log.

    Attributes:
        term: The Raft term of its leader.
        index: Its place in the log.
        data: The service's own bytes.
    """

    term: int
    index: int  # type: ignore[assignment] # Raft's word; hides tuple.index
    data: bytes = b""


class LogSnapshot(NamedTuple):
    """Describes a service's state up to an entry of its log.

    Attributes:
        index: Of that entry.
        term: Of that entry.
        size_bytes: Of the snapshot.
        sha256: Of the snapshot, in hex.
        epoch: The log's present one.
    """

    index: int  # type: ignore[assignment] # as in LogEntry
    term: int
    size_bytes: int
    sha256: str
    epoch: int


@dataclass(frozen=True, slots=True)
class Entity:
    """An entity as a region holds it.

    Attributes:
        entity: Its id.
        document: Its document; None if it was deleted, has expired, or has left a watch's filter.
        type: Its type; empty if it has none.
        staleness_s: How old the answer may be at most, if that is known; only from `get`.
        token: The answer's consistency token, for later reads and writes; only from `get`.
        versions: The last writes, the newest first: region, writer, time_ms, operation, and the
            document or fields; only as many as `get` was asked for.
        version: As in the topic `dwcp.merged`; only from a watch with `start`.
        position: Where such a watch continues after this entity.
        etag: For a write's `if_match`; only from `get`.
        ttl_s: Its lifetime, if it has one; not from a watch.
        expires_at_ms: When that ends, in Unix milliseconds; only from `get`.
        absence: Why there is no document: `deleted`, `expired`, `unmatched` by a watch's filter, or
            `unheard` while a silent region may have renewed it.
        content_etag: Like `etag`, but heartbeats leave it unchanged.
    """

    entity: str
    document: Document | None
    type: str = ""
    staleness_s: float | None = None
    token: str = ""
    versions: Sequence[Mapping[str, Any]] = ()
    version: int | None = None
    position: str = ""
    etag: str = field(default="", compare=False)
    ttl_s: float | None = None
    expires_at_ms: int | None = None
    absence: str = field(default="", compare=False)
    content_etag: str = field(default="", compare=False)


class Progress(NamedTuple):
    """How far a watch with `start` has got, also while nothing changes.

    Attributes:
        position: Where it continues.
        caught_up: Whether it has yielded all that the region had published a moment ago.
    """

    position: str
    caught_up: bool


class _HealthFields(NamedTuple):
    region: str
    node: str
    is_ready: bool
    modules: Mapping[str, Mapping[str, str]]


class Health(_HealthFields):
    """What one node reports of itself and its links.

    Attributes:
        region: The node's region.
        node: Its name.
        is_ready: Whether it serves requests.
        modules: Each has a `health` of ok, off, degraded or failed, and a `cause`.
        problems: Each has a `module`, `kind`, `severity`, `cause` and `remedy`. They are not
            part of the tuple, which programs may unpack.
    """

    problems: Sequence[Mapping[str, str]] = ()

    @property
    def is_healthy(self) -> bool:
        """Whether the node is ready, every module is ok or off, and all problems are warnings."""
        if any(problem["severity"] != "warning" for problem in self.problems):
            return False
        states = {module["health"] for module in self.modules.values()}
        return self.is_ready and bool(states) and states <= {"ok", "off"}


def invalid(name: str, value: object, remedy: str) -> DwcpError:
    """Return the error that a node gives for bad input."""
    return DwcpError("InvalidChange", f"{name} = {value!r:.200}: {remedy}", 400)
