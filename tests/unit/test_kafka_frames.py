"""Responses are put together from whatever pieces a transport hands over."""

import asyncio
from unittest.mock import Mock

import pytest

from connectors.kafka.protocol.frames import FrameReceiver

FRAMES = [b"a", bytes(range(256)) * 40, b"last"]


def feed(receiver, data, piece_bytes):
    while data:
        buffer = receiver.get_buffer(-1)
        count = min(len(buffer), len(data), piece_bytes)
        buffer[:count], data = data[:count], data[count:]
        receiver.buffer_updated(count)


@pytest.mark.parametrize("piece_bytes", [1, 3, 4_096, 1 << 20])
async def test_whole_frames_arrive_in_order_and_a_cut_one_never(piece_bytes):
    frames, stream = [], Mock()
    receiver = FrameReceiver(stream, frames.append, Mock())

    feed(receiver, b"".join(len(f).to_bytes(4) + f for f in FRAMES)[:-1], piece_bytes)
    receiver.connection_lost(error := ConnectionResetError())
    await asyncio.sleep(0)

    assert frames == FRAMES[:-1]
    stream.connection_lost.assert_called_once_with(error)


@pytest.mark.parametrize("size", [0, -1])
async def test_an_impossible_size_is_a_connection_error(size):
    with pytest.raises(ConnectionError, match=f"a response of {size} bytes"):
        feed(FrameReceiver(Mock(), print, Mock()), size.to_bytes(4, signed=True), 4)
