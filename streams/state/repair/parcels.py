"""The messages of a state transfer. Pure.

A *parcel* is as many buckets as fill a chunk, so that a small partition takes one round trip. The
taker sends an `Order` in a `GossipMessage`, and the giver answers with `BucketUnit`s:

==========================  ==========  ===========================================================
bucket                      origin      body
==========================  ==========  ===========================================================
`OFFER`                     the log's   `Terms`
`LABEL`                     empty       `Label`, which begins a parcel
the parcel's first bucket   its writer  an unapplied amendment, as `PackedPreview`
the parcel's first bucket   empty       a chunk of entities, as `SnapshotBucket`
==========================  ==========  ===========================================================

A chunk that is too large for a unit takes one for each of its `pieces`.

A `refill` uses the same messages, but needs no offer, and each of its orders stands alone.
"""

from typing import Annotated, Final, TypeVar

from pydantic import BaseModel, Field, ValidationError

from schemas.errors import MalformedMessageError
from schemas.registry import encode_bare
from streams.state.crdt.partition import BUCKET_COUNT
from streams.state.repair.rulebook import Terms
from transport.hde.blob import encode_blob
from transport.hde.unit import Named

OFFER: Final = -1
LABEL: Final = -2

Bucket = Annotated[int, Field(ge=0, lt=BUCKET_COUNT)]
Offset = Annotated[int, Field(ge=0, lt=1 << 63)]
MessageT = TypeVar("MessageT", bound=BaseModel)


class Selection(BaseModel):
    """Which writes a taker wants.

    Attributes:
        key_spaces: Only to these, because it has the rest; all if empty.
        settled: By key-space, the origins of which nobody has more than this giver, gaps or not.
    """

    key_spaces: tuple[str, ...] = ()
    settled: dict[str, tuple[str, ...]] = {}

    def has(self, key_space: str) -> bool:
        """Tell whether a key-space is wanted."""
        return not self.key_spaces or key_space in self.key_spaces


class Order(BaseModel):
    """Asks for the next parcel of the buckets that are left; without any, it ends the transfer."""

    partition: int
    buckets: tuple[Bucket, ...] = Field(default=(), max_length=BUCKET_COUNT)
    selection: Selection = Selection()
    is_refill: bool = False


class Label(BaseModel):
    """What a parcel holds.

    Attributes:
        vectors: Of the key-spaces for which the chunks' vector does not hold.
        thinned: The key-spaces that are given, but without some writes that the giver has.
        postponed: Those that are left out for now; see `Share.must_wait`.
        has_private_writes: The giver has left out writes of `Terms.private`.
        applied: Only in a refill: the giver's version vector of that key-space.
    """

    buckets: tuple[Bucket, ...] = Field(min_length=1)
    terms: Terms = Terms()
    vectors: dict[str, dict[str, Offset]] = {}
    thinned: tuple[str, ...] = ()
    postponed: tuple[str, ...] = ()
    has_private_writes: bool = False
    applied: dict[str, Offset] | None = None


def encode_message(message: BaseModel) -> bytes:
    """Write terms, an order or a label as JSON."""
    return message.model_dump_json(exclude_defaults=True).encode()


def decode_message(kind: type[MessageT], text: bytes) -> MessageT:
    """Undo `encode_message`; raises `MalformedMessageError`."""
    try:
        return kind.model_validate_json(text)
    except ValidationError as error:
        problem = error.errors()[0]
        place = f"{kind.__name__} of a state transfer, at {problem['loc']!r:.100}"
        raise MalformedMessageError(f"{place}: {problem['msg']}") from error


def encode_unit(
    partition: int, bucket: int, content: bytes, origin: str = "", start: int = -1
) -> bytes:
    """Return a `BucketUnit` with compressed content."""
    body = encode_blob(Named.of(content)) if content else b""
    place = {"partition": partition, "origin": origin, "start": start, "bucket": bucket}
    return encode_bare("BucketUnit", place | {"body": body})
