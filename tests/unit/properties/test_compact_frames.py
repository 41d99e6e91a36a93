"""Compact frames and differences restore every byte, and let no damage through."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from schemas.errors import (
    BadFrameError,
    BadUnitError,
    FrameTooLargeError,
    MalformedMessageError,
    ProtocolError,
)
from tests.harness.sessions import MS, established, frame_decoder, inbound, outbound, tell
from tests.harness.strategies import chunked
from transport.amst.decoder import StreamDecoder
from transport.compact import COMPACT_BYTES_MAX, CompactFrames, fits_compact
from transport.frame import (
    FLAG_DEFLATED,
    FLAG_DIFFERENCE,
    FLAG_LAST,
    Frame,
    FrameDecoder,
    FrameType,
    encode_frame,
)
from transport.hde.unit import HEADER, compact_unit, read_unit_header
from transport.session.differences import Differences

payloads = st.binary(max_size=200) | st.sampled_from([COMPACT_BYTES_MAX, 16_384]).map(bytes)
units = st.builds(
    Frame,
    st.just(FrameType.UNIT),
    payloads,
    st.sampled_from([1, 2, 15, 16]),
    st.integers(0, 3) | st.integers(0, (1 << 64) - 1),
    st.sampled_from([0, FLAG_LAST, FLAG_LAST]),
)
messages = st.builds(
    Frame,
    st.sampled_from([kind for kind in FrameType if kind is not FrameType.UNIT]),
    payloads,
    st.just(0),
    st.just(0),
    st.sampled_from([0, FLAG_LAST, FLAG_LAST | FLAG_DEFLATED, FLAG_LAST | FLAG_DIFFERENCE]),
)
SAMPLE = [
    Frame(FrameType.UNIT, b"first", 1, 0),
    Frame(FrameType.UNIT, b"second", 1, 1),
    Frame(FrameType.ACK, b"ack"),
    Frame(FrameType.UNIT, b"x" * 130, 1, 300),
    Frame(FrameType.HEARTBEAT, b"y" * 40),
]


def encoded(sent, *, is_hashed=True):
    """Return the bytes of each frame, in its shortest form."""
    compact = CompactFrames(is_hashed=is_hashed)
    return [
        compact.header(frame) + frame.payload
        if fits_compact(frame.flags, frame.flow, len(frame.payload))
        else encode_frame(frame)
        for frame in sent
    ]


@given(st.lists(units | messages, max_size=8), st.lists(st.integers(0, 600)), st.booleans())
def test_both_forms_mix_however_bytes_are_chunked(sent, places, is_hashed):
    control = FrameDecoder(read_compact=CompactFrames(is_hashed=is_hashed).read)
    stream = StreamDecoder(is_hashed=is_hashed)
    chunks = chunked(b"".join(encoded(sent, is_hashed=is_hashed)), places)

    assert [frame for chunk in chunks for frame in control.feed(chunk)] == sent
    assert [
        Frame(header.type, bytes(payload), header.flow, header.sequence, header.flags)
        for chunk in chunks
        for header, payload in stream.feed(chunk)
    ] == sent


def test_after_a_large_frame_a_stream_does_not_wait_for_a_full_header():
    stream = StreamDecoder()
    stream.feed(encode_frame(Frame(FrameType.UNIT, bytes(100_000), 1)))

    assert not stream.is_exact


def test_without_tls_every_flipped_bit_is_noticed_within_the_next_frame():
    *parts, following = encoded(SAMPLE)
    for index, part in enumerate(parts):
        for bit in range(8 * len(part)):
            damaged = (int.from_bytes(part) ^ 1 << bit).to_bytes(len(part))
            decoder = frame_decoder()
            decoder.feed(b"".join(parts[:index]))
            with pytest.raises(ProtocolError):
                decoder.feed(damaged + following)


@pytest.mark.parametrize("order", [(0, 2), (0, 0), (1,)], ids=["lost", "repeated", "first lost"])
def test_without_tls_a_frame_out_of_its_place_is_noticed(order):
    parts = encoded(SAMPLE)

    with pytest.raises(BadFrameError):
        frame_decoder().feed(b"".join(parts[index] for index in order))


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (b"\x86\x80\x80\x01", FrameTooLargeError),
        (b"\x86" + b"\xff" * 10, BadFrameError),
        (b"\xf1\x00" + b"\xff" * 9 + b"\x02", BadFrameError),
        (b"\x9f\x00", BadFrameError),
        (b"\x85\x00", BadFrameError),
    ],
    ids=["too long", "endless length", "sequence of 65 bits", "no type", "unit as a message"],
)
def test_under_tls_a_header_is_still_bounded(data, error):
    with pytest.raises(error):
        StreamDecoder(is_hashed=False).feed(data)


@given(st.lists(st.lists(st.sampled_from(b"aaab"), min_size=19, max_size=20).map(bytes)))
def test_differences_restore_every_message(sent):
    sender, receiver = Differences(), Differences()
    for number, payload in enumerate(sent):
        frame = Frame(FrameType.ACK if number % 3 else FrameType.MIRROR, payload)
        short = sender.shorten(frame)

        assert len(short.payload) <= len(payload)
        assert receiver.restore(short) == frame


@pytest.mark.parametrize(
    "difference",
    [b"", b"\x01", b"\x01\x80", b"\x01\xc0x", b"\x01\x80xy", b"\x01\x01x", b"\x02\x80\x00x"],
)
def test_a_difference_that_does_not_fit_is_refused(difference):
    receiver = Differences()
    receiver.restore(Frame(FrameType.ACK, b"four"))

    with pytest.raises(MalformedMessageError, match="ACK: a difference"):
        receiver.restore(Frame(FrameType.ACK, difference, flags=FLAG_LAST | FLAG_DIFFERENCE))


def test_an_unchanged_digest_takes_no_bytes_and_arrives_whole():
    out, into = established(is_encrypted=True)
    vector = [{"region": region, "offset": 70_000} for region in ("ams", "iad")]
    state = {"vector": vector, "fingerprint": b"12345678", "entity_count": 9}
    digest = {"partitions": [{"partition": number, **state} for number in range(16)]}
    for now_ms in (10_000, 11_000):
        out.send_heartbeat(digest, 1_800_000_000_000 + now_ms, now_ms * MS)
        data = out.control_to_send()

        assert into.receive_control(data, 0, 0)[0].digest == digest

    assert len(data) <= 12


def test_compact_frames_may_come_in_one_piece_with_the_welcome():
    out, into = outbound(), inbound()
    tell(out, into)
    into.welcome({})
    for wall_ms in (1, 2):
        into.send_heartbeat(None, wall_ms, 0)

    assert len(tell(into, out)) == 3


@given(st.integers(0, 127), st.integers(0, 0xFFFF), *[st.integers(0, (1 << 32) - 1)] * 2)
def test_a_compact_unit_header_says_the_same_and_is_never_longer(codec, epoch, number, raw_bytes):
    unit = HEADER.pack(codec, 0, epoch, number, raw_bytes, 0x0102030405060708) + b"body"

    short = compact_unit(unit)

    header = read_unit_header(short)
    assert header._replace(body_start=HEADER.size) == read_unit_header(unit)
    assert (short[header.body_start :], len(short) <= len(unit)) == (b"body", True)


@pytest.mark.parametrize(
    "unit",
    [b"\x84", b"\x84\x00\x01\x02short", b"\x84" + b"\xff" * 30, b"\x84\x80\x80\x04" + bytes(10)],
)
def test_a_compact_unit_header_that_is_cut_or_out_of_range_is_refused(unit):
    with pytest.raises(BadUnitError):
        read_unit_header(unit)
