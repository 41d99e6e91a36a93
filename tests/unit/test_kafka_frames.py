"""Our headers are aiokafka's, and responses are put together from a transport's pieces."""

import asyncio
from io import BytesIO
from unittest.mock import Mock

import pytest
from aiokafka.protocol.api import RequestHeader_v1, RequestHeader_v2

from connectors.kafka.protocol.capabilities import Api
from connectors.kafka.protocol.frames import FrameReceiver
from connectors.kafka.protocol.versioned import Prepared, Version

FRAMES = [b"a", bytes(range(256)) * 40, bytes(range(256)) * 200, b"b", b"c", b"last"]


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


@pytest.mark.parametrize("is_flexible", [False, True])
@pytest.mark.parametrize("client_id", ["zürich-1", "", None])
def test_a_request_has_the_header_that_aiokafka_would_give_it(is_flexible, client_id):
    request = Prepared(Api.Fetch, Version(13, is_flexible), [b"ab", b"c"], None)
    kind = RequestHeader_v2 if is_flexible else RequestHeader_v1
    header = kind(request, 2**31 - 1, client_id).encode()

    assert request.head(2**31 - 1, client_id) == (len(header) + 3).to_bytes(4) + header


@pytest.mark.parametrize(("is_flexible", "tags"), [(False, b""), (True, b"\x01\x07\x02xy")])
def test_a_response_is_read_from_the_end_of_its_header(is_flexible, tags):
    request = Prepared(Api.Fetch, Version(13, is_flexible), [], None)
    response = BytesIO((41).to_bytes(4) + tags + b"body")

    assert request.parse_response_header(response).correlation_id == 41
    assert response.read() == b"body"
