"""The declaration of a kind of query between regions. Pure."""

import enum
from typing import Self


class Reveals(enum.Enum):
    """What a reply tells of users' topics, which decides how the server asks the gate."""

    TOPIC = enum.auto()
    """Hashes, offsets, settings or ACLs of the query's `topic`. The server refuses a kept one."""
    RANGE = enum.auto()
    """The same of the topic that begins the query's `range`."""
    RECORDS = enum.auto()
    """The records themselves in the query's `range`, which must also be allowed to leave."""
    TOPICS = enum.auto()
    """A summary of each of the query's `topics`. The server takes kept ones off that list."""
    HANDLERS_CHOICE = enum.auto()
    """The handler finds the topics, or words the refusal. So it must ask the gate by itself."""
    NOTHING_RESTRICTED = enum.auto()
    """No residency rule applies to the reply."""

    @property
    def is_checked_by_server(self) -> bool:
        """Whether the query names its topics, so that the server can ask the gate."""
        return self not in (Reveals.HANDLERS_CHOICE, Reveals.NOTHING_RESTRICTED)


class QueryKind(str):
    """A kind of query is its name on the wire, together with what its reply `reveals`.

    For example, the handler of `QueryKind("describe", Reveals.TOPIC)` never sees a query for a
    topic that must not go to the asking region.
    """

    __slots__ = ("reveals",)

    reveals: Reveals

    def __new__(cls, name: str, reveals: Reveals) -> Self:
        """Declare a kind."""
        kind = super().__new__(cls, name)
        kind.reveals = reveals
        return kind
