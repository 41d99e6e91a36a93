"""`TCP_INFO` of a real connection."""

import socket
import sys

import pytest

from transport.aio.options import SocketOptions, congestion_control, restart_bbr, tune
from transport.aio.tcp_info import read_tcp_info


@pytest.mark.skipif(sys.platform != "linux", reason="TCP_INFO as here is Linux' own")
def test_a_live_connection_is_read_and_a_closed_one_is_not() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        sender = socket.create_connection(server.getsockname())
        receiver, _ = server.accept()
        sender.sendall(b"x" * 10_000)
        assert receiver.recv(10_000, socket.MSG_WAITALL)
        reading = read_tcp_info(sender)
        sender.close()
        receiver.close()

    assert reading is not None
    assert reading.acked_bytes >= 10_000
    assert reading.sent_bytes >= 10_000
    assert reading.congestion_control
    assert read_tcp_info(sender) is None


@pytest.mark.parametrize("wanted", ["bbr", "cubic"])
def test_a_restart_of_bbr_leaves_a_connection_its_congestion_control(wanted: str) -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as sender,
    ):
        granted = tune(sender, SocketOptions((wanted,)))
        restart_bbr(sender)

        assert congestion_control(sender) == granted.congestion_control
