"""What a writer asks of one node, and what becomes of it. Pure."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from schemas.errors import DwcpError
from schemas.ids import Dot
from schemas.patching import has_index
from schemas.tokens import Positions
from schemas.written_changes import Content, Written


class Change(NamedTuple):
    """A well-formed change.

    Attributes:
        written: As its writer sent it.
        content: Encoded once, for the trial and for the record.
        token: What its writer may have seen.
    """

    written: Written
    entity_id: str
    partition: int
    content: Content
    token: Positions

    @property
    def seen(self) -> Mapping[str, int] | None:
        """What its token says of its partition, if anything: the next offset, by region."""
        return self.token.get(self.partition)

    @property
    def is_patch(self) -> bool:
        """Whether it is neither a put nor a delete. Only a patch can fail to fit its entity."""
        return "document" not in self.written

    @property
    def size_bytes(self) -> int:
        """About what it adds to a record."""
        size_bytes = len(self.entity_id) + len(self.content.document or "")
        for delta in self.content.deltas:
            value = delta["value"]
            text = value["json"] if isinstance(value, dict) else str(value)
            size_bytes += len(delta["path"]) + len(text)
        return size_bytes

    @property
    def indexed_paths(self) -> list[str]:
        """The paths that may lead into an array."""
        return [delta["path"] for delta in self.content.deltas if has_index(delta["path"])]

    @property
    def overwrites(self) -> bool:
        """Whether it has a part of which the last writer wins."""
        return bool(self.written.keys() & {"document", "patch", "remove"} or self.indexed_paths)

    def lacking_origin(self, region: str, vector: Mapping[str, int]) -> str | None:
        """Name another region of which its writer may have seen more than `region` has applied."""
        for origin, end in (self.seen or {}).items():
            if origin != region and vector.get(origin, 0) < end:
                return origin
        return None


class Guards(NamedTuple):
    """A request's idempotency key and condition; an absent one is empty."""

    key: str = ""
    if_match: str = ""
    if_none_match: str = ""

    @property
    def is_conditional(self) -> bool:
        """Whether there is a condition."""
        return bool(self.if_match or self.if_none_match)

    @property
    def needs_owner(self) -> bool:
        """Whether there is a key or a condition, which only the entity's owner can keep."""
        return any(self)


class WriteRequest(NamedTuple):
    """Changes that are decided together. With a condition there is only one.

    Attributes:
        writer: The name of the credential that has sent them, if there is one.
    """

    changes: Sequence[Change]
    guards: Guards = Guards()
    writer: str = ""


class Failed(NamedTuple):
    """Why a change that was sent to Kafka is not acknowledged."""

    error: DwcpError
    may_be_stored: bool = False


Outcomes = dict[int, Dot | Failed]
"""By the index of each change in its request."""


class WriteResult(NamedTuple):
    """What became of a request.

    Attributes:
        positions: What a read needs beside the changes themselves, to show their effect.
        unreviewed: The indexes of the changes that were stored without knowing their entity as
            their writer had seen it.
    """

    outcomes: Outcomes
    positions: dict[int, dict[str, int]]
    unreviewed: set[int]
