"""Feed damaged and hostile frames to whatever reads frames of a peer: `make fuzz-frames`.

    python -m tests.soak.fuzz.frames [--count 10000000] [--seed N] [--json]

Five readers take turns, as with TLS and without: a data stream (decoder, reassembler and unit
headers), an inbound and an outbound session, the first frame of a connection, and the NODE on one
that answers a CALL. Frames are full or compact, and most have a right header check, so that they
get behind it. Allowed are our own protocol errors; each ends what was fed, as it would end a
connection, and a fresh one goes on.
Another exception, a frame that takes longer than a second, or buffers beyond their limits end the
run with exit code 1.
"""

import argparse
import contextlib
import json
import resource
import sys
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final

import xxhash

from schemas.errors import BadUnitError, PeerRefusedError, ProtocolError
from tests.harness.sessions import established, frames, outbound
from transport.amst.decoder import StreamDecoder
from transport.amst.limits import FRAMES_AHEAD_MAX
from transport.amst.reassembly import FlowLimits, Reassembler
from transport.compact import CompactFrames
from transport.frame import (
    FLAG_DEFLATED,
    FLAG_DIFFERENCE,
    FLAG_LAST,
    HEADER,
    HEADER_BYTES,
    MAGIC,
    PAYLOAD_BYTES_MAX,
    UNIT_FRAME_BYTES_MAX,
    Frame,
    FrameDecoder,
    FrameType,
    Header,
    encode_frame,
    encode_header,
)
from transport.hde.unit import read_unit_header
from transport.messages import message_frame
from transport.session.differences import Differences
from transport.session.handshake import CALLBACK_STREAM, Greeting, read_node_id
from transport.varint import write_varint

FLOW: Final = 1
WINDOW_BYTES: Final = 4_096
UNIT_BYTES_MAX: Final = 2_048
FRAME_S_MAX: Final = 1.0
ROUND: Final = 64  # frames of one connection at most
Feed = Callable[[bytes], None]


@dataclass
class FuzzReport:
    """What came of it; `wrong` is empty when nothing was."""

    frames: int = 0
    refused: Counter[str] = field(default_factory=Counter)
    slowest_ms: float = 0.0
    buffered_bytes_max: int = 0
    wrong: list[str] = field(default_factory=list)


class Maker:
    """Makes frames: right ones, right ones with one thing changed, and noise."""

    def __init__(self, dice: Random) -> None:
        self._dice = dice
        self._next = 0
        out, into = established()
        out.send_heartbeat(None, 0, 0)
        into.send_heartbeat(None, 0, 0)
        self._said = [outbound().control_to_send(), out.attach(3), out.attach(CALLBACK_STREAM)]
        self._heartbeats = [*frames(out.control_to_send()), *frames(into.control_to_send())]
        self._said += map(encode_frame, self._heartbeats)
        self.begin(is_encrypted=False)

    def frame(self) -> bytes:
        """Return the bytes of one frame, or of some that belong together."""
        kind = self._dice.random()
        if kind < 0.6:
            data = self._unit() if self._has_units else self._message()
        elif kind < 0.7 and not self._has_units:
            data = self._about_calls()
        elif kind < 0.8:
            data = self._dice.choice(self._said)
        elif kind < 0.9:
            data = self._hostile()
        elif kind < 0.95:
            data = self._hostile_compact()
        else:
            data = self._dice.randbytes(self._dice.randint(1, 200))
        return self._damaged(data) if self._dice.random() < 0.08 else data

    def begin(self, *, is_encrypted: bool, has_units: bool = True) -> None:
        """Begin a connection, on which most frames are units or else messages."""
        self._next = 0
        self._has_units = has_units
        self._compact = CompactFrames(is_hashed=not is_encrypted)
        self._differences = Differences()

    def _unit(self) -> bytes:
        step = self._dice.choice((0, 0, 0, 0, 1, 2, -1, 40))
        sequence = max(0, self._next + step)
        self._next += step == 0
        flags = self._dice.choice((FLAG_LAST, FLAG_LAST, 0))
        return self._encoded(Frame(FrameType.UNIT, self._payload(), FLOW, sequence, flags))

    def _message(self) -> bytes:
        """A heartbeat, as a difference after the first; now and then a false one."""
        dice = self._dice
        heartbeat = dice.choice(self._heartbeats)
        sent_ms = bytes([dice.randrange(0x80)])
        frame = self._differences.shorten(Frame(heartbeat.type, sent_ms + heartbeat.payload[1:]))
        if dice.random() < 0.2:
            bitmap_bytes = write_varint(dice.choice((0, 1, 1, 1, 2, 200, (1 << 64) - 1)))
            payload = dice.choice((b"", bitmap_bytes)) + dice.randbytes(dice.randrange(8))
            flags = dice.choice((FLAG_DIFFERENCE, FLAG_DIFFERENCE, FLAG_DEFLATED)) | FLAG_LAST
            frame = Frame(
                dice.choice((frame.type, frame.type, FrameType.ACK)), payload, 0, 0, flags
            )
        return self._encoded(frame)

    def _about_calls(self) -> bytes:
        """CALL, or a sender's NODE or REFUSAL; now and then with another payload."""
        dice = self._dice
        text = dice.choice(("", "ams", "region_log", "\x1b[2J", "é" * 2_000))
        frame = dice.choice(
            (
                Frame(FrameType.CALL, b""),
                message_frame(FrameType.NODE, {"region": "ams", "node_id": text}),
                message_frame(FrameType.REFUSAL, {"code": text, "text": text}),
            )
        )
        if dice.random() < 0.2:
            frame = frame._replace(payload=dice.choice((self._payload(), frame.payload[:-1])))
        return self._encoded(self._differences.shorten(frame))

    def _encoded(self, frame: Frame) -> bytes:
        if frame.flags & FLAG_LAST and self._dice.random() < 0.5:
            return self._compact.header(frame) + frame.payload
        return encode_frame(frame)

    def _hostile_compact(self) -> bytes:
        """Any first byte before extreme numbers; under TLS, no check stands in their way."""
        dice = self._dice
        numbers = dice.choices((0, 1, 16, 16_383, 16_384, (1 << 64) - 1, 1 << 64, 1 << 80), k=2)
        return bytes([dice.randrange(0x80, 0x100)]) + b"".join(map(write_varint, numbers))

    def _hostile(self) -> bytes:
        """Any header that has a right check, before any payload; often not all of it."""
        dice = self._dice
        payload = self._payload()
        length = dice.choice(
            (len(payload), len(payload), PAYLOAD_BYTES_MAX, 1 << 20, 1 << 22, (1 << 32) - 1)
        )
        digest = dice.choice((xxhash.xxh3_64_intdigest(payload), 0))
        number = dice.choice((0, self._next, FRAMES_AHEAD_MAX, (1 << 64) - 1, dice.getrandbits(64)))
        kind = dice.choice((*FrameType, 0, 99))
        if not isinstance(kind, FrameType):
            bare = HEADER.pack(MAGIC, 1, kind, 0, 0, 0, length, 0, 0)
            check = xxhash.xxh3_64_intdigest(bare) & 0xFFFF
            return HEADER.pack(MAGIC, 1, kind, 0, check, 0, length, 0, 0)
        flow = dice.choice((FLOW, 0, (1 << 32) - 1))
        flags = dice.choice((0, 1, 0xFFFF))
        return encode_header(Header(kind, flags, flow, length, number, digest)) + payload

    def _payload(self) -> bytes:
        return self._dice.randbytes(self._dice.choice((0, 1, 16, 60, 60, 300, 1_500)))

    def _damaged(self, data: bytes) -> bytes:
        changed = bytearray(data)
        place = self._dice.randrange(self._dice.choice((min(HEADER_BYTES, len(data)), len(data))))
        changed[place] ^= 1 << self._dice.randrange(8)
        return bytes(changed[: self._dice.choice((len(changed), len(changed), place + 1))])


class DataStream:
    """A data stream's reader, with the bounds that it must keep."""

    def __init__(self, report: FuzzReport, *, is_encrypted: bool = False) -> None:
        self._report = report
        self._taking = Reassembler({FLOW: FlowLimits(WINDOW_BYTES, UNIT_BYTES_MAX)})
        self._decoder = StreamDecoder(is_hashed=not is_encrypted)

    def feed(self, data: bytes) -> None:
        """Take bytes."""
        for header, payload in self._decoder.feed(data):
            for unit in self._taking.land(header, payload):
                with contextlib.suppress(BadUnitError):
                    read_unit_header(bytes(unit.payload))
        self._taking.report()
        flow = self._taking._flows[FLOW]
        held = flow._ahead_bytes + flow._parts_bytes
        limit = WINDOW_BYTES + UNIT_FRAME_BYTES_MAX + UNIT_BYTES_MAX
        self._report.buffered_bytes_max = max(held, self._report.buffered_bytes_max)
        if held > limit or len(flow._ahead) > FRAMES_AHEAD_MAX:
            self._report.wrong.append(f"{held:,} bytes in {len(flow._ahead)} frames are held")


def inbound_session(*, is_encrypted: bool) -> Feed:
    """Return what reads the control connection of an inbound session."""
    _, into = established(is_encrypted=is_encrypted)

    def feed(data: bytes) -> None:
        into.receive_control(data, 0, 0)
        into.control_to_send()

    return feed


def outbound_session(*, is_encrypted: bool) -> Feed:
    """Return what reads the control connection of an outbound session."""
    out, _ = established(is_encrypted=is_encrypted)

    def feed(data: bytes) -> None:
        out.receive_control(data, 0, 0)
        out.control_to_send()

    return feed


def first_frame(**_: bool) -> Feed:
    """Return what reads the first frame of a connection."""
    greeting = Greeting()

    def feed(data: bytes) -> None:
        greeting.feed(data)

    return feed


def callback(**_: bool) -> Feed:
    """Return what reads the frame that follows ATTACHED, where a peer has dialled for us."""
    decoder = FrameDecoder()

    def feed(data: bytes) -> None:
        for frame in decoder.feed(data):
            read_node_id(frame, "ams")

    return feed


def run(seed: int, count: int, report: FuzzReport) -> None:
    """Feed frames to readers that are made anew whenever they refuse."""
    dice = Random(seed)
    maker = Maker(dice)
    readers: list[Callable[..., Feed]] = [
        *[lambda **link: DataStream(report, **link).feed] * 6,
        inbound_session,
        outbound_session,
        first_frame,
        callback,
    ]
    end = report.frames + count
    while report.frames < end and not report.wrong:
        reader, is_encrypted = dice.choice(readers), dice.random() < 0.5
        feed = reader(is_encrypted=is_encrypted)
        has_messages = reader in (inbound_session, outbound_session, callback)
        has_units = not has_messages or dice.random() < 0.3
        maker.begin(is_encrypted=is_encrypted, has_units=has_units)
        for _ in range(min(ROUND, end - report.frames)):
            report.frames += 1
            if not _is_taken(feed, maker.frame(), report):
                break


def _is_taken(feed: Feed, data: bytes, report: FuzzReport) -> bool:
    began = time.perf_counter()
    try:
        feed(data)
    except (ProtocolError, PeerRefusedError) as error:
        report.refused[error.reason] += 1
        return False
    except Exception as error:  # noqa: BLE001 - whatever it is, it is a finding
        report.wrong.append(f"{type(error).__name__}: {error} by {data[:80].hex()}")
        return False
    finally:
        took_ms = (time.perf_counter() - began) * 1_000
        report.slowest_ms = max(took_ms, report.slowest_ms)
    return True


def main() -> int:
    """Run and report."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--count", type=int, default=100_000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    report, seed, began = FuzzReport(), options.seed, time.monotonic()
    run(seed, min(10_000, options.count), report)  # what is imported late is not growth
    before_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    while report.frames < options.count and not report.wrong:
        seed += 1
        run(seed, min(10_000, options.count - report.frames), report)
    if report.slowest_ms > FRAME_S_MAX * 1_000:
        report.wrong.append(f"a frame took {report.slowest_ms:.0f} ms")
    grown_mib = (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before_kib) / 1024
    result: dict[str, Any] = {
        "frames": report.frames,
        "refused": dict(sorted(report.refused.items())),
        "wrong": len(report.wrong),
        "first_wrong": report.wrong[:3],
        "slowest_ms": round(report.slowest_ms, 3),
        "buffered_bytes_max": report.buffered_bytes_max,
        "peak_memory_grew_mib": round(grown_mib, 1),
        "seconds": round(time.monotonic() - began, 1),
        "seeds": [options.seed, seed],
    }
    sys.stderr.write(f"{result}\n")
    if options.json:
        sys.stdout.write(json.dumps(result) + "\n")
    return 1 if report.wrong else 0


if __name__ == "__main__":
    sys.exit(main())
