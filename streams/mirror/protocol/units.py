"""What crosses the link: ranges of whole batches in units. Pure.

With the encoding `window`, batches are decompressed, all units of a flow go through one zstd
window, and the target joins small batches and compresses again in the producer's codec. With `raw`
they travel as they are: less CPU, more bytes. What the window cannot make smaller travels so, too.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Sequence
from itertools import accumulate
from typing import Final, NamedTuple

from connectors.batches.batch_queue import compress_joining
from connectors.batches.decompression import OPEN_BYTES
from connectors.batches.record_batch import expanded, names_codec, pieces, read_header
from connectors.errors import UnreadableBatchError
from schemas.errors import EventError, LogError, MalformedMessageError
from schemas.registry import decode_bare, encode_bare
from transport.hde.controller import RAW, Mode, window_modes
from transport.hde.window import LEVEL, WINDOW_LOG, WindowReader, WindowWriter

# Offsets with a meaning, in what the target asks for; the first two as in Kafka's own protocol.
LATEST: Final = -1
EARLIEST: Final = -2
NOTHING: Final = -3  # ship no more of a partition
NO_EPOCH: Final = -1  # as in Kafka's protocol

_RAW: Final = b"\0"
_WINDOW: Final = b"\1"
_NEW_WINDOW: Final = b"\2"  # begins the window again, at another level
_SIZE_BYTES: Final = 4
_SHRINKS: Final = 1.05  # below this ratio the window made a unit no smaller
_UNSHRUNK_MAX: Final = 2  # such units in a row; then most go around the window
_PROBE_EVERY: Final = 64  # units: one of them tries the window again
PLAIN_BYTES_MAX: Final = 128 << 20  # of a unit, decompressed
# What producers have compressed further gains little, and would take memory at both ends.
_EXPANSION_MAX: Final = 200


class Range(NamedTuple):
    """All that is committed in [from_offset, to_offset) of a topic's partition, as batches.

    Attributes:
        request_id: Of the request that it answers.
        too_large_bytes: Size of the record at `to_offset`, if the partition cannot go on for it.
        leader_epoch: Of the entry before `to_offset`.
    """

    topic: str
    partition: int
    request_id: int
    from_offset: int
    to_offset: int
    batches: Sequence[bytes]
    too_large_bytes: int = 0
    leader_epoch: int = NO_EPOCH

    @property
    def size_bytes(self) -> int:
        """Size of its batches."""
        return sum(map(len, self.batches))


_LINK_FIELDS: Final = tuple("generation" if f == "request_id" else f for f in Range._fields)


def largest_batch(ranges: Sequence[Range]) -> int:
    """Return its size; 0 if there is none."""
    return max((len(batch) for one in ranges for batch in one.batches), default=0)


def fitted(ranges: Sequence[Range], bytes_max: int) -> list[Range]:
    """Split batches that are too large; a partition ends before its first record that is."""
    found: list[Range] = []
    ended: set[tuple[str, int]] = set()
    for one in ranges:
        if (one.topic, one.partition) in ended:
            continue
        rest = one._replace(batches=())
        for piece in (piece for batch in one.batches for piece in pieces(batch, bytes_max)):
            header = read_header(piece)
            if len(piece) > bytes_max:
                rest = rest._replace(
                    to_offset=header.base_offset,
                    too_large_bytes=len(piece),
                    leader_epoch=header.leader_epoch,
                )
                ended.add((one.topic, one.partition))
                break
            end = header.next_offset
            found.append(
                rest._replace(
                    to_offset=end,
                    batches=[piece],
                    too_large_bytes=0,
                    leader_epoch=header.leader_epoch,
                )
            )
            rest = rest._replace(from_offset=end)
        found.append(rest)
    return found


def split_range(part: Range, bytes_max: int) -> tuple[Range, Range | None]:
    """Return the leading batches that fit, at least one, and the rest if there is any."""
    count = max(1, bisect_right([*accumulate(map(len, part.batches))], bytes_max))
    if count >= len(part.batches):
        return part, None
    last = read_header(part.batches[count - 1])
    head = part._replace(
        to_offset=last.next_offset,
        batches=part.batches[:count],
        too_large_bytes=0,
        leader_epoch=last.leader_epoch,
    )
    return head, part._replace(from_offset=last.next_offset, batches=part.batches[count:])


def split_first_batch(part: Range, bytes_max: int) -> Range:
    """Return the same range with its first batch in pieces; Kafka judges one that is damaged."""
    try:
        return part._replace(batches=[*pieces(part.batches[0], bytes_max), *part.batches[1:]])
    except LogError:
        return part


def unit_modes(encoding: str) -> list[Mode]:
    """Return the modes that `mirror.encoding` allows, cheapest first."""
    if encoding == "auto":
        return [RAW, *window_modes(LEVEL, adapts=True)]
    return window_modes(LEVEL) if encoding == "window" else [RAW]


class UnitWriter:
    """The sending end of one flow; `has_window` decides unless `write` is given a mode."""

    def __init__(self, *, has_window: bool, capabilities: frozenset[str] = frozenset()) -> None:
        self._capabilities = capabilities
        self._default_mode = window_modes(LEVEL)[0] if has_window else RAW
        self._window: WindowWriter | None = None
        self._level = LEVEL
        self._unshrunk = Counter[str]()  # units in a row, by their first topic

    def write(self, ranges: Sequence[Range], mode: Mode | None = None) -> bytes:
        """Return a unit; all units of a flow are read in the order they were written."""
        topic, mode = ranges[0].topic, mode or self._default_mode
        if mode == RAW:
            return raw_unit(ranges, self._capabilities)
        if self._unshrunk[topic] >= _UNSHRUNK_MAX and self._unshrunk[topic] % _PROBE_EVERY:
            self._unshrunk[topic] += 1
            return raw_unit(ranges, self._capabilities)
        try:
            plain = _pack(_expanded(ranges), self._capabilities)
        except UnreadableBatchError:
            return raw_unit(ranges, self._capabilities)
        if len(plain) > PLAIN_BYTES_MAX:  # a batch that compresses extremely well
            return raw_unit(ranges, self._capabilities)
        kind = _WINDOW if mode.level == self._level else _NEW_WINDOW
        if self._window is None or kind == _NEW_WINDOW:
            self._window, self._level = WindowWriter(mode.level, WINDOW_LOG), mode.level
        body = self._window.write(plain)
        if len(body) * _SHRINKS < sum(one.size_bytes for one in ranges):
            self._unshrunk[topic] = 0
        elif any(one.batches for one in ranges):
            self._unshrunk[topic] += 1
        return kind + len(plain).to_bytes(_SIZE_BYTES) + body


def _expanded(ranges: Sequence[Range]) -> list[Range]:
    """Decompress all batches; raises `UnreadableBatchError` once they exceed a unit's limit."""
    worthwhile_bytes = _EXPANSION_MAX * sum(part.size_bytes for part in ranges)
    room = min(PLAIN_BYTES_MAX, max(OPEN_BYTES, worthwhile_bytes))
    plain_ranges = []
    for part in ranges:
        batches = []
        for batch in part.batches:
            batches.append(expanded(batch, room))
            room -= len(batches[-1])
        plain_ranges.append(part._replace(batches=batches))
    return plain_ranges


def raw_unit(ranges: Sequence[Range], capabilities: frozenset[str]) -> bytes:
    """Return a unit that bypasses the window, so it may be sent while another is being encoded."""
    return _pack(ranges, capabilities, _RAW)


class OpenUnit(NamedTuple):
    """A unit's ranges as they crossed the link.

    Attributes:
        is_expanded: Their batches came through the window, and have to be compressed again.
    """

    ranges: list[Range]
    is_expanded: bool

    @property
    def work_bytes(self) -> int:
        """How much `finish` has to compress."""
        if not self.is_expanded:
            return 0
        batches = (batch for part in self.ranges for batch in part.batches)
        return sum(len(batch) for batch in batches if names_codec(batch))

    def finish(self) -> list[Range]:
        """Return the ranges as Kafka takes them; raises `ProtocolError` for a damaged batch."""
        if not self.is_expanded:
            return self.ranges
        try:
            return [
                part._replace(batches=[*compress_joining(part.batches)]) for part in self.ranges
            ]
        except LogError as error:
            raise MalformedMessageError(f"a batch of a mirror unit: {error}") from error


class UnitReader:
    """The receiving end of one flow."""

    def __init__(self, capabilities: frozenset[str] = frozenset()) -> None:
        self._capabilities = capabilities
        self._window = WindowReader(WINDOW_LOG)

    def open(self, unit: bytes) -> OpenUnit:
        """Return what a unit holds.

        Raises:
            ProtocolError: It is damaged, or larger than allowed.
        """
        kind, start = unit[:1], 1 + _SIZE_BYTES
        if kind == _RAW:
            return OpenUnit(_unpack(unit, self._capabilities, len(_RAW)), is_expanded=False)
        plain_bytes = int.from_bytes(unit[1:start])
        if kind not in (_WINDOW, _NEW_WINDOW) or plain_bytes > PLAIN_BYTES_MAX:
            raise MalformedMessageError(
                f"a mirror unit of kind {kind!r} with {plain_bytes:,} bytes, "
                f"{PLAIN_BYTES_MAX:,} are allowed"
            )
        if kind == _NEW_WINDOW:
            self._window = WindowReader(WINDOW_LOG)
        plain = self._window.read(unit[start:], plain_bytes)
        return OpenUnit(_unpack(plain, self._capabilities), is_expanded=True)


def _pack(ranges: Sequence[Range], capabilities: frozenset[str], prefix: bytes = b"") -> bytes:
    records = [dict(zip(_LINK_FIELDS, part, strict=True)) for part in ranges]
    return encode_bare("MirrorUnit", {"ranges": records}, capabilities, prefix=prefix)


def _unpack(plain: bytes, capabilities: frozenset[str], start: int = 0) -> list[Range]:
    try:
        records = decode_bare("MirrorUnit", plain, capabilities, start=start)["ranges"]
    except EventError as error:
        raise MalformedMessageError(f"MirrorUnit: {error}") from error
    return [Range(request_id=record.pop("generation"), **record) for record in records]
