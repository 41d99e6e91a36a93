"""Snapshots of a partition as buckets in a compacted topic.

A *bucket* is one of the 64 parts into which a partition's entities are hashed. A snapshot writes
the changed buckets, and then a manifest.

Record keys in `dwcp.snapshots` (partition p holds the snapshot of partition p):

==================  ======================================================================
key                 value
==================  ======================================================================
``bucket/B/C``      `SnapshotBucket`: chunk C of bucket B; null when there is none any more
``manifest``        `SnapshotManifest`: all buckets hold at least what lies below its offsets
``logs``            JSON: ids of the topics that the manifest's offsets mean
``origin/R``        id of region R's `dwcp.state`, which our offsets of R mean; null: any
``trouble``         JSON: why nothing of the partition goes on; null when an operator decided
``origin/#merged``  JSON: the versions reserved for `dwcp.merged`, see `MergedNote`
``review``          JSON: how far our log has been reviewed under merge rules 2, see `ReviewNote`
==================  ======================================================================

The keys ``origin/#receipts/N`` belong to `snapshots.receipts`, ``origin/#detour/N`` to
`appending.detour`, ``origin/#table-...`` to `tables`, and ``preview/...`` to `snapshots.previews`.

Buckets may be newer than the manifest, so each has its own version vector.

A crash may leave a bucket half written: then the newest one that is whole counts. No chunk may
therefore be written over before all others are durable: several chunks get numbers that do not
stand in the topic yet, and the old ones are deleted after the new ones are written.

A chunk that the topic refuses for its size stands under several numbers, in `pieces`. It counts
once all of them are there.
"""

import itertools
import json
import re
from collections.abc import Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple

from connectors.log import Headers
from schemas.registry import Record, decode_event, encode_event
from streams.state.crdt.coverage import Coverage
from streams.state.crdt.entity import Entity
from streams.state.crdt.entity_records import (
    Steps,
    entity_record,
    loading_entity,
    positions,
    vector_of,
)
from streams.state.crdt.field_types import CausalField
from streams.state.crdt.outcomes import UnseenBeyond
from streams.state.crdt.packing import pack_plain, unpack_plain
from streams.state.crdt.partition import BUCKET_COUNT, PartitionState
from streams.state.snapshots.pieces import Pieces, is_piece
from streams.state.snapshots.previews import StoredPreviews
from streams.state.snapshots.receipts import PAGE_PREFIX

CHUNK_BYTES: Final = 262_144
MANIFEST_KEY: Final = b"manifest"
LOGS_KEY: Final = b"logs"
TROUBLE_KEY: Final = b"trouble"
LOST_RECORD: Final = "lost_record"  # in that note: the offset and checksum of the last one
REVIEW_KEY: Final = b"review"
_ORIGIN_PREFIX: Final = b"origin/"
# It stands among the origins' keys, and no region has this name.
MERGED_KEY: Final = _ORIGIN_PREFIX + b"#merged"
_BUCKET_KEY: Final = re.compile(rb"bucket/(\d+)/(\d+)")


def origin_key(region: str) -> bytes:
    """Return the record key of the id of another region's log."""
    return _ORIGIN_PREFIX + region.encode()


class MergedNote(NamedTuple):
    """What the owners of a partition tell their successors about `dwcp.merged`.

    Attributes:
        reserved: No version above it was used.
        topic_id: Of the topic that they wrote to.
        aborted_from: From this offset on, aborted records may not have been superseded yet.
    """

    reserved: int = 0
    topic_id: str = ""
    aborted_from: int | None = None

    def encode(self) -> bytes:
        """Write it as JSON."""
        return json.dumps(self._asdict()).encode()

    @classmethod
    def decode(cls, data: bytes | None) -> "MergedNote":
        """Read what `encode` wrote, in this release or a later one."""
        fields = json.loads(data or b"{}")
        return cls(**{name: fields[name] for name in cls._fields if name in fields})


class ReviewNote(NamedTuple):
    """What the owners of a partition tell their successors about reviews.

    Attributes:
        reviewed_end: The changes of our log before this offset have their amendments.
        replica_offset: The replica topic had been applied up to here by then.
        has_unapplied: Some of those amendments stand after `reviewed_end`.
        unseen: Of later records that were hidden then. They had seen up to `replica_offset`.
    """

    reviewed_end: int
    replica_offset: int
    has_unapplied: bool
    unseen: UnseenBeyond | None = None

    def encode(self) -> bytes:
        """Write it as JSON."""
        return json.dumps(self._asdict()).encode()

    @classmethod
    def decode(cls, data: bytes) -> "ReviewNote":
        """Read what `encode` wrote, in this release or a later one."""
        fields = json.loads(data)
        fields["unseen"] = UnseenBeyond(*fields["unseen"]) if fields.get("unseen") else None
        return cls(*(fields[name] for name in cls._fields))


def bucket_key(bucket: int, chunk: int) -> bytes:
    """Return the record key of one chunk."""
    return f"bucket/{bucket}/{chunk}".encode()


def bucket_in(key: bytes) -> int | None:
    """Return the bucket of a chunk's record key; None for any other key."""
    numbers = _BUCKET_KEY.fullmatch(key)
    return int(numbers[1]) if numbers else None


def take_dirty(state: PartitionState) -> list[int]:
    """Return every bucket that changed; they count as clean from now on."""
    taken = sorted(state.dirty)
    state.dirty.clear()
    return taken


def encode_bucket(state: PartitionState, bucket: int, *, is_stored: bool = False) -> list[bytes]:
    """Encode a bucket as it is now, in chunks of about 256 KiB of JSON text.

    Args:
        state: Its partition.
        bucket: Its number.
        is_stored: It is for our own topic, not for a peer, which computes all hashes itself.
    """
    return encode_chunks(chunk_records(state, bucket, is_stored=is_stored))


def encode_chunks(records: Iterable[Record]) -> list[bytes]:
    """Encode complete `chunk_records`."""
    return [encode_event("SnapshotBucket", record) for record in records]


def chunk_records(
    state: PartitionState, bucket: int, *, is_stored: bool, later: list[Steps] | None = None
) -> list[Record]:
    """Return what `encode_bucket` encodes; see `entity_record` for `later`."""
    chunks = in_chunks(entity.unpacked() for entity in state.buckets[bucket])
    vector = state.bucket_vector(bucket)
    switches = positions(state.switches)
    common = {"vector": positions(vector), "chunk_count": len(chunks), "switches": switches}
    if (coverage := state.coverage(bucket)).key_spaces:
        common["parts"] = _part_records(coverage)
    records = []
    for number, entities in enumerate(chunks):
        plain, others = pack_plain(entities) if is_stored and switches else ([], entities)
        content = [entity_record(one, vector, later) for one in others]
        records.append({"chunk": number, "plain": plain, "entities": content, **common})
    return records


def _part_records(coverage: Coverage) -> list[Record]:
    parts = zip([None, *coverage.key_spaces], coverage.vectors, strict=True)
    return [{"key_space": name, "vector": positions(vector)} for name, vector in parts]


def _coverage_of(chunk: Record) -> Coverage:
    parts = {part["key_space"]: vector_of(part["vector"]) for part in chunk.get("parts", ())}
    rest = parts.pop(None) if parts else vector_of(chunk["vector"])
    return Coverage(rest, parts)


def in_chunks(entities: Iterable[Entity]) -> list[list[Entity]]:
    """Divide entities into lists of about `CHUNK_BYTES`; there is at least one."""
    chunks: list[list[Entity]] = [[]]
    size_bytes = 0
    for entity in entities:
        if size_bytes >= CHUNK_BYTES:
            chunks.append([])
            size_bytes = 0
        chunks[-1].append(entity)
        size_bytes += entity_bytes(entity)
    return chunks


def entity_bytes(entity: Entity) -> int:
    """Return about how large an entity's record is."""
    size_bytes = len(entity.document or "") + 64
    if entity.fields:
        for field in entity.fields.values():
            size_bytes += 64 * (1 + len(field.slots)) if isinstance(field, CausalField) else 64
    if entity.bases:
        texts = (base.document for base in entity.bases.values())
        size_bytes += sum(64 + (0 if text == entity.document else len(text)) for text in texts)
    return size_bytes


def loading_chunk(state: PartitionState, chunk: Record) -> Steps:
    """Load the entities of a decoded chunk; only a large one takes steps."""
    for record in chunk["entities"]:
        yield from loading_entity(state, record)
    for record in chunk.get("plain", ()):
        state.load_plain(*unpack_plain(record, Entity))


def _entity_count(chunk: Record) -> int:
    plain = chunk.get("plain", ())
    return len(chunk["entities"]) + sum(len(record["entity_ids"]) for record in plain)


def chunk_numbers(standing: AbstractSet[int], count: int) -> list[int]:
    """Return numbers for the new chunks of a bucket, of which `standing` are in the topic.

    A single chunk holds the whole bucket, so it may take the place of an old one.
    """
    if count == 1 and standing:
        return [min(standing)]
    free = (number for number in itertools.count() if number not in standing)
    return list(itertools.islice(free, count))


def encode_manifest(floor: Mapping[str, int], region: str, replica_offset: int) -> bytes:
    """Encode where a replay has to begin; the floor is from before the first bucket is taken."""
    record = {
        "bucket_count": BUCKET_COUNT,
        "state_offset": floor.get(region, 0),
        "replica_offset": replica_offset,
        "origins": positions(floor),
    }
    return encode_event("SnapshotManifest", record)


class SnapshotReader:
    """Loads a partition's snapshot records, in the order of the topic, into an empty state.

    Attributes:
        replica_offset: Where to replay the replica topic from; 0 without a manifest.
        standing: Numbers of the chunks standing in the topic, by bucket.
        in_pieces: The buckets of which pieces stand there.
        logs: Ids of the topics that the offsets mean; empty when nobody wrote them yet.
        origins: Ids of other regions' logs, by region; empty where an operator accepts any.
        trouble: What stands in the way, by `reason` and `text`; empty when nothing does.
        merged_note: The value of `MERGED_KEY`.
        review_note: None before the switch to merge rules 2.
        receipt_pages: Their values, by key.
    """

    def __init__(self, state: PartitionState) -> None:
        self._state = state
        self._chunks: dict[tuple[int, int], bytes] = {}
        self._manifest: bytes | None = None
        self.replica_offset = 0
        self.logs: dict[str, str] = {}
        self.origins: dict[str, str] = {}
        self.trouble: dict[str, str] = {}
        self.merged_note: bytes | None = None
        self.review_note: ReviewNote | None = None
        self.receipt_pages: dict[bytes, bytes] = {}
        self.previews = StoredPreviews()
        self.standing: dict[int, set[int]] = {}
        self.in_pieces: set[int] = set()

    def feed(self, key: bytes, value: bytes | None, headers: Headers = ()) -> None:
        """Take one record; later ones of the same key replace earlier ones."""
        if key == MANIFEST_KEY:
            self._manifest = value
            return
        if key == MERGED_KEY:
            self.merged_note = value
            return
        if key == REVIEW_KEY:
            self.review_note = ReviewNote.decode(value) if value else None
            return
        if key.startswith(_ORIGIN_PREFIX):
            if key.startswith(PAGE_PREFIX):
                self.receipt_pages[key] = value or b"[]"
            else:
                self.origins[key.removeprefix(_ORIGIN_PREFIX).decode()] = (value or b"").decode()
            return
        if key in (LOGS_KEY, TROUBLE_KEY):
            found: dict[str, str] = {} if value is None else json.loads(value)
            if key == LOGS_KEY:
                self.logs = found
            else:
                self.trouble = found
            return
        numbers = _BUCKET_KEY.fullmatch(key)
        if numbers is None:  # a preview, or written by a later release
            self.previews.feed(key, value, headers)
            return
        bucket, chunk = map(int, numbers.groups())
        standing = self.standing.setdefault(bucket, set())
        if value is None:
            standing.discard(chunk)
            self._chunks.pop((bucket, chunk), None)
        else:
            standing.add(chunk)
            self._chunks[bucket, chunk] = value

    def finish(self) -> int:
        """Load everything into the state and return how many entities came."""
        return sum(self.steps())

    def steps(self) -> Iterator[int]:
        """Load everything, at most a bucket a step, and yield how many entities each has added.

        Without a manifest nothing is loaded: the first snapshot was never completed.
        """
        if self._manifest is None:
            return
        _, manifest = decode_event(self._manifest)
        self.replica_offset = manifest["replica_offset"]
        self._state.vector = vector_of(manifest["origins"])
        replaced = manifest["replaced"]
        self.previews.forget(replaced)
        for bucket in sorted({bucket for bucket, _ in self._chunks}):
            chunks = [decode_event(value)[1] for value in self._take_chunks(bucket)]
            chunks = _newest_whole(chunks)
            for chunk in chunks:
                yield from (0 for _ in loading_chunk(self._state, chunk))
            self._finish_bucket(bucket, chunks, replaced)
            yield sum(map(_entity_count, chunks))

    def _take_chunks(self, bucket: int) -> Iterator[bytes]:
        """Yield a bucket's encoded chunks, but none of which a piece is missing."""
        pieces = Pieces()
        for number in sorted(number for other, number in self._chunks if other == bucket):
            value = self._chunks.pop((bucket, number))
            if not is_piece(value):
                yield value
                continue
            self.in_pieces.add(bucket)
            if (whole := pieces.add(value)) is not None:
                yield whole

    def _finish_bucket(self, bucket: int, chunks: list[Record], replaced: list[str]) -> None:
        self._state.compress()
        self._state.dirty.discard(bucket)
        for region, offset in vector_of(chunks[0].get("switches", ()) if chunks else ()).items():
            # What is left of a replaced log says whether it has switched.
            if region not in replaced or offset < self._state.vector.get(region, 0):
                self._state.switches[region] = offset
        stored = _coverage_of(chunks[0]) if chunks else Coverage({})
        coverage = stored.without(replaced)
        if coverage != stored:
            self._state.dirty.add(bucket)  # the next snapshot says what is true of the new logs
        self._state.cover(bucket, coverage)


def _newest_whole(chunks: list[Record]) -> list[Record]:
    """Return the chunks of the newest bucket of which none is missing.

    Those without a vector are from before buckets had one: all of them together are one bucket.
    """
    groups: dict[tuple[tuple[tuple[str, int], ...], int], dict[int, Record]] = {}
    old = []
    names = sorted({name for chunk in chunks for name in _coverage_of(chunk).key_spaces})
    for chunk in chunks:
        if chunk["chunk_count"]:
            coverage = _coverage_of(chunk)
            parts = (coverage.rest, *map(coverage.of, names))
            vector = tuple(position for part in parts for position in part.items())
            # Collecting deleted entities shrinks a bucket and leaves its vector as it is.
            groups.setdefault((vector, chunk["chunk_count"]), {})[chunk["chunk"]] = chunk
        else:
            old.append(chunk)
    whole = [
        (sum(offset for _, offset in vector), list(group.values()))
        for (vector, chunk_count), group in groups.items()
        if len(group) == chunk_count
    ]
    return max(whole, key=lambda one: one[0])[1] if whole else old
