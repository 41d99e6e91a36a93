"""The declaration of an operation. Parsing, guards, forwarding and OpenAPI follow from it."""

import enum
import importlib
import pkgutil
import re
from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass, field
from functools import cache, cached_property
from typing import Any, Final, Generic, NamedTuple

from typing_extensions import TypeVar

from schemas.errors import DwcpError
from streams.web import api
from streams.web.api.common import Error
from streams.web.api.fields import Headers, Query

JSON: Final = "application/json"
LINES: Final = "application/x-ndjson"
BYTES: Final = "application/octet-stream"
TEXT: Final = "text/plain"
PNG: Final = "image/png"
READING: Final = frozenset({"GET", "HEAD", "OPTIONS"})
SEGMENT: Final = re.compile(r"\{(\w+):?((?:[^{}]|\{[\d,]+\})*)\}")  # its name and its pattern

Q_co = TypeVar("Q_co", bound=Query, default=Query, covariant=True)
B_co = TypeVar("B_co", default=object, covariant=True)
H_co = TypeVar("H_co", bound=Headers, default=Headers, covariant=True)
_Raised = type[DwcpError] | tuple[type[DwcpError], ...]


class Permission(enum.Enum):
    """Who may call an operation that is not for `Data`."""

    ADMINISTRATION = enum.auto()  # a read needs the right to read, and all else the right to write
    ANYBODY = enum.auto()


class Data(enum.Enum):
    """Opens an operation to services too, and says where a request names its key-spaces."""

    NONE = enum.auto()  # it shows no data, but clients need it
    ENTITY = enum.auto()  # these four are segments of the path
    KEY = enum.auto()
    KEY_SPACE = enum.auto()
    LOG = enum.auto()  # a log's name counts as its key-space
    PREFIX = enum.auto()  # of the query
    CHANGES = enum.auto()  # of the body
    RESOURCES = enum.auto()  # it uses the key-spaces of offers, requests and grants
    ALL = enum.auto()


class DryRun(enum.Enum):
    """Where an operation takes `dry_run`. Anywhere else it is refused."""

    NONE = enum.auto()
    IN_URL = enum.auto()
    IN_BODY = enum.auto()


class Queue(enum.Enum):
    """With which other requests a request competes for a place."""

    SHARED = enum.auto()
    DATA = enum.auto()  # small writes have places of their own
    KEY_SPACE = enum.auto()  # likewise, for each key-space of `{key}`
    LOG = enum.auto()  # by operation and `{log}`, without a deadline


class Urgency(enum.Enum):
    """How a busy node treats a request."""

    ORDINARY = enum.auto()
    MONITORING = enum.auto()  # served also beyond the limit of connections
    URGENT = enum.auto()  # likewise, and it needs no place: a probe, or the renewal of a lease
    WAITING = enum.auto()  # needs no place, and is not timed: a watch or a long poll


class Answerer(enum.Enum):
    """Whose knowledge an answer needs. The values are published."""

    NODE = "this node"
    OWNER = "the node that holds the entity"
    LEADER = "the leader of the key's group"
    STATE_NODES = "a node that holds state"
    MIRROR_NODES = "a node that mirrors"
    ALL_NODES = "a node of the region"


class BodyLimit(NamedTuple):
    """The largest body, and the message that refuses a larger one."""

    size_bytes: int
    message: str


class Lifetime(NamedTuple):
    """The fields that hold a write's lifetime and content. A lifetime in the URL is refused."""

    field: str
    content: str


@dataclass(frozen=True, slots=True)
class RawBody(Generic[B_co]):
    """A body that its feature checks. OpenAPI shows the type `described`."""

    parse: Callable[[bytes], B_co]
    described: Any = dict
    media_type: str = JSON


STREAMED: Final = RawBody(bytes, bytes, BYTES)
"""A body that is never held: the handler reads `Call.chunks`, and bounds them."""


class Answer:
    """What one status brings: one of `types`, or else any object. `raised` errors get it.

    A client may get `other_media_type` instead, which has no `types`. For lines it is by default
    `BYTES`, because some generated clients cannot read any type of lines.
    """

    def __init__(
        self,
        *types: Any,
        text: str = "",
        media_type: str | None = JSON,
        other_media_type: str | None = None,
        headers: Mapping[str, Any] | None = None,
        raised: _Raised = (),
    ) -> None:
        self.types = types
        self.text = text
        self.media_type = media_type
        self.other_media_type = other_media_type or (BYTES if media_type == LINES else None)
        self.headers = headers or {}
        self.raised = raised


def refusal(text: str = "An error with its reason", *, raised: _Raised = ()) -> Answer:
    """Return an answer that is only an error."""
    return Answer(Error, text=text, raised=raised)


class Shown(enum.Enum):
    """What an answer holds of users' data."""

    NOTHING = enum.auto()
    MENTIONS = enum.auto()
    """It may name an entity, but holds no value."""
    ENTITIES = enum.auto()
    """The entity in the path, or else any."""
    SERVICE_LOG = enum.auto()
    """Records of the service log in the path."""
    TOPIC = enum.auto()
    """A value that is derived from the records of the query's `topic`."""
    KEY_LOG = enum.auto()
    """Any key of `dwcp.log`, or of its copy from the query's `source`."""
    PLACEMENTS = enum.auto()
    """Task graphs, or where their tasks run."""


@dataclass(frozen=True, eq=False)
class Operation(Generic[Q_co, B_co, H_co]):
    """One method at one path, with all that the server knows about it.

    Attributes:
        path: In aiohttp's syntax.
        path_texts: Descriptions of its variable segments.
        query: A token, bound, filter or condition that this or `headers` lacks is refused.
        example: Of a body.
        is_body_optional: Whether an empty body stands for `{}`; not for a `RawBody`.
        body_limit: In place of the server's.
        answers: By status.
        is_published: Whether OpenAPI has it.
        is_audited: Whether a write is recorded. Only writes of users' data are not.
        also_audited: A type whose fields the audit log keeps, beside those of `body`.
        urgency: A function is given the query and the body, unless that is large.
        may_be_stale: It uses replicated data without waiting, so a token or bound is refused.
        shows: What the answer holds, which decides whether another region may have it.
    """

    method: str
    path: str
    summary: str
    _: KW_ONLY
    description: str = ""
    path_texts: Mapping[str, str] = field(default_factory=dict)
    query: type[Q_co] = Query  # type: ignore[assignment]
    headers: type[H_co] = Headers  # type: ignore[assignment]
    body: type[B_co] | RawBody[B_co] | None = None
    example: object = None
    is_body_optional: bool = False
    body_limit: BodyLimit | None = None
    answers: Mapping[int, Answer] = field(default_factory=dict)
    is_published: bool = True
    permission: Permission | Data = Permission.ADMINISTRATION
    is_audited: bool = True
    also_audited: type | None = None
    dry_run: DryRun = DryRun.NONE
    dry_run_text: str = "Only check and say what would happen"
    queue: Queue = Queue.SHARED
    urgency: Urgency | Callable[[Any, Any], Urgency] = Urgency.ORDINARY
    may_be_stale: bool = False
    lifetime: Lifetime | None = None
    shows: Shown = Shown.MENTIONS
    answerer: Answerer = Answerer.NODE

    @cached_property
    def is_read(self) -> bool:
        """Whether it changes nothing."""
        return self.method in READING

    @cached_property
    def template(self) -> str:
        """The path without patterns, such as `/kv/{key}`."""
        return SEGMENT.sub(r"{\1}", self.path)

    @cached_property
    def name(self) -> str:
        """Such as `POST /kv/{key}`."""
        return f"{self.method} {self.template}"


AnyOperation = Operation[Query, Any, Headers]


@cache
def all_operations() -> list[AnyOperation]:
    """Return the operations of all features, also of those that this node does not run."""
    names = [module.name for module in pkgutil.iter_modules(api.__path__, f"{api.__name__}.")]
    modules = map(importlib.import_module, names)
    values = (value for module in modules for value in vars(module).values())
    operations = {value for value in values if isinstance(value, Operation)}
    return sorted(operations, key=lambda operation: (operation.template, operation.method))
