"""One flow: units in order, each built on all before it, from one end to the other. Pure.

`FlowEncoder` and `FlowDecoder` are what a session knows of encoding: bytes in, bytes out. An epoch
begins with a key unit and ends by `reset`, which the session does when the peer could not decode a
unit. See docs/internals/protocols.md for the encodings and the rule that chooses.
"""

from collections.abc import Callable, Container
from dataclasses import dataclass, field
from typing import Final

import zstandard

from schemas.errors import BadUnitError
from transport.hde.controller import RAW, Mode, window_modes
from transport.hde.keyed import KeyedDecoder, KeyedEncoder, content_bytes_max
from transport.hde.node_memory import NodeMemory as NodeMemory  # noqa: PLC0414
from transport.hde.unit import (
    EPOCH_MASK,
    FLAG_KEY,
    Encoding,
    Named,
    UnitHeader,
    body_bytes_max,
    check_raw,
    check_raw_bytes,
    content_hash,
    pack_unit,
    read_unit_header,
)
from transport.hde.window import LEVEL, WINDOW_LOG, WindowReader, WindowWriter

_KEYED_REFUSED_MAX: Final = 4  # epochs in a row; then the window alone has to do
_PROVEN_UNITS: Final = 1_000  # an epoch that got so far was not refused for its encoding
_SHRINKS: Final = 1.05  # below this ratio a unit counts as one that does not shrink
_UNSHRUNK_MAX: Final = 2
_PROBE_BYTES: Final = 65_536
_PROBED_BYTES_MIN: Final = 1_024  # smaller units say nothing about what shrinks

Find = Callable[[int], bytes | None]


@dataclass(frozen=True, slots=True)
class FlowSettings:
    """How a flow is encoded.

    Attributes:
        level: zstd level; 0 sends raw.
        window_log: Window size as a power of two; that of the decoding end has to be no smaller.
        bandwidth_threshold: Share of the link's capacity above which a stronger mode is used.
            0: always the strongest, 1: always `window` at `level`.
        memory: Of the node.
        adapts_level: Whether the controller may raise the level of `window` or `keyed`.
    """

    level: int = LEVEL
    window_log: int = WINDOW_LOG
    bandwidth_threshold: float = 0.6
    memory: NodeMemory = field(default_factory=NodeMemory)
    adapts_level: bool = False

    @property
    def modes(self) -> list[Mode]:
        """What the controller may choose from, cheapest first, for a peer without `keyed`."""
        if not self.level:
            return [RAW]
        if self.bandwidth_threshold >= 1:
            return window_modes(self.level)
        modes = window_modes(self.level, adapts=self.adapts_level)
        return modes if self.bandwidth_threshold else modes[-1:]

    @property
    def keyed_modes(self) -> list[Mode]:
        """The same for a peer that reads `keyed`."""
        if self.bandwidth_threshold >= 1:
            return self.modes
        return [
            Mode(Encoding.KEYED, mode.level) if mode.encoding is Encoding.WINDOW else mode
            for mode in self.modes
        ]


class FlowEncoder:
    """The sending end of one flow; not to be used by two threads at once.

    Args:
        settings: How to encode.
        baseline: Bytes that both ends hold, to begin the window with; used in the first epoch only,
            for a peer that refused that may not hold it.

    Attributes:
        epoch: Number of the epoch, modulo 65,536.
        granted_bytes: The receiver's last `FlowDecoder.grant`; without one, no unit is `keyed`.
        keyed: Its cache; that of an earlier session may take its place before the first unit.
    """

    def __init__(self, settings: FlowSettings | None = None, baseline: bytes = b"") -> None:
        self._settings = settings or FlowSettings()
        self._level = self._settings.level
        self.keyed = KeyedEncoder(self._settings.memory)
        self.granted_bytes: int | None = None
        self._keyed_refused = 0
        self._unshrunk = 0
        self.epoch = 0
        self._begin(baseline)

    def reset(self) -> None:
        """Begin a new epoch, for the peer refused the last one: the next unit is a key unit."""
        if self._number >= _PROVEN_UNITS:
            self._keyed_refused = 0
        self._keyed_refused += self.keyed.has_cache
        self._start_over()

    def close(self) -> None:
        """See `KeyedEnd.close`."""
        self.keyed.close()

    def encode(self, raw: bytes, mode: Mode | None = None) -> bytes:
        """Encode one unit; heavy, and zstd releases the GIL while it works.

        Args:
            raw: The unit.
            mode: One of `FlowSettings.modes` or `keyed_modes`, as the flow's controller chose it.
                Without one, the cheapest is used.
        """
        mode = mode or self._cheapest_mode()
        self._follow_level(mode)
        encoding, body = self._body(raw, mode)
        if len(body) > body_bytes_max(len(raw)):  # what both ends remember is no longer alike
            self._start_over()
            encoding, body = Encoding.RAW, raw
        return self._pack(raw, encoding, body)

    def sweep(self, unwanted: Container[bytes], mode: Mode) -> bytes | None:
        """Return `KeyedEncoder.sweep` as a unit; heavy."""
        content = self.keyed.sweep(unwanted, self.granted_bytes or 0)
        if content is None:
            return None
        self._follow_level(mode)
        return self._pack(content, Encoding.SWEEP, self._window.write(content))

    def _follow_level(self, mode: Mode) -> None:
        if mode.level != self._level:  # a zstd stream keeps the level that it began with
            self._level = mode.level
            self.epoch = (self.epoch + bool(self._number)) & EPOCH_MASK
            self._begin(b"" if self._number else self._baseline)

    def _pack(self, raw: bytes, encoding: Encoding, body: bytes) -> bytes:
        flags, base = (0, 0) if self._number else (FLAG_KEY, self._base)
        place = (encoding, flags, self.epoch, self._number)
        self._number += 1
        return pack_unit(place, Named.of(raw), body, base)

    def _start_over(self) -> None:
        self.keyed.forget()
        self.epoch = (self.epoch + 1) & EPOCH_MASK
        self._begin()

    def _begin(self, baseline: bytes = b"") -> None:
        one = self._settings
        self._number = 0
        self._baseline = baseline
        self._base = content_hash(baseline) if baseline else 0
        self._window = WindowWriter(max(self._level, 1), one.window_log, baseline)

    def _body(self, raw: bytes, mode: Mode) -> tuple[Encoding, bytes]:
        if mode == RAW or not self._shrinks(raw):
            return Encoding.RAW, raw
        edits = None if mode.encoding is Encoding.WINDOW else self._edits(raw)
        body = self._window.write(raw if edits is None else edits)
        if len(raw) >= _PROBED_BYTES_MIN:
            has_shrunk = len(body) * _SHRINKS < len(raw)
            self._unshrunk = 0 if has_shrunk else self._unshrunk + 1
        return Encoding.WINDOW if edits is None else Encoding.KEYED, body

    def _edits(self, raw: bytes) -> bytes | None:
        if self.granted_bytes is None or self._keyed_refused >= _KEYED_REFUSED_MAX:
            return None
        return self.keyed.encode(raw, self.granted_bytes)

    def _cheapest_mode(self) -> Mode:
        modes = self._settings.modes if self.granted_bytes is None else self._settings.keyed_modes
        return modes[0]

    def _shrinks(self, raw: bytes) -> bool:
        """Tell whether a unit is worth the window; once some were not, by looking at a sample."""
        if self._unshrunk < _UNSHRUNK_MAX:
            return True
        sample = raw[:_PROBE_BYTES]
        return len(zstandard.ZstdCompressor(level=1).compress(sample)) * _SHRINKS < len(sample)


class FlowDecoder:
    """The receiving end of one flow.

    Args:
        raw_bytes_max: Largest unit accepted.
        settings: Limits.
        find: Returns a baseline by its `content_hash`, None if it is not held.

    Attributes:
        epoch: Number of the epoch that can be decoded now, -1 for none.
        keyed: As in `FlowEncoder`.
    """

    def __init__(
        self,
        raw_bytes_max: int,
        settings: FlowSettings | None = None,
        find: Find = lambda _: None,
    ) -> None:
        self._raw_bytes_max = raw_bytes_max
        self._settings = settings or FlowSettings()
        self._find = find
        self.keyed = KeyedDecoder(self._settings.memory)
        self.epoch = -1

    def grant(self) -> int:
        """Return how much `keyed` may remember here; tell the sender, and ask again often."""
        return self.keyed.grant()

    def close(self) -> None:
        """See `KeyedEnd.close`."""
        self.keyed.close()

    def decode(self, unit: bytes) -> bytes:
        """Decode one unit.

        Raises:
            BadUnitError: It names another epoch or place, is not what was encoded, or is too
                large; no later unit of this epoch can be decoded.
        """
        header = read_unit_header(unit)
        epoch, self.epoch = self.epoch, -1  # until it is known to be good
        check_raw_bytes(header, self._raw_bytes_max)
        if header.is_key:
            self._begin(header.base)
        elif header.epoch != epoch:
            self.epoch = epoch
            raise BadUnitError(f"a unit of epoch {header.epoch} without its key unit")
        if header.number != self._number:
            raise BadUnitError(f"unit {header.number} came where unit {self._number} belongs")
        raw, _ = check_raw(header, self._content(header, unit[header.body_start :]))
        if header.codec == Encoding.SWEEP:
            self.keyed.sweep(raw)
        self.epoch = header.epoch
        self._number += 1
        return raw

    def _begin(self, base: int) -> None:
        baseline = self._find(base) if base else b""
        if baseline is None:
            raise BadUnitError(f"baseline {base:016x} is not held here")
        self._window = WindowReader(self._settings.window_log, baseline)
        self._number = 0

    def _content(self, header: UnitHeader, body: bytes) -> bytes:
        match header.codec:
            case Encoding.RAW:
                return body
            case Encoding.WINDOW | Encoding.SWEEP:
                return self._window.read(body, header.raw_bytes)
            case Encoding.KEYED:
                edits = self._window.read(body, content_bytes_max(header.raw_bytes))
                return self.keyed.decode(edits, header.raw_bytes)
        raise BadUnitError(f"codec {header.codec} is not known here")
