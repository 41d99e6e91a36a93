"""What is asked of the kernel: a send buffer only where that gives more, and early repetitions."""

import socket
import sys
from pathlib import Path

import pytest

from transport.aio import options
from transport.aio.connection import dial
from transport.aio.options import (
    RTO_MAX_MS_LEAST,
    SocketOptions,
    keep_trying,
    send_buffer_bytes_max,
    tune,
)
from transport.aio.wire import Wire

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="Linux' limits")

TCP_NOTSENT_LOWAT = 25  # of linux/tcp.h; not every Python has the name

RTO_MAX_MS = 44


def tuned_buffer_bytes() -> tuple[int, int]:
    """Return a socket's send buffer before and after it was tuned."""
    with socket.socket() as connection:
        before = connection.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF)
        tune(connection, SocketOptions())
        return before, connection.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF)


def limits(
    folder: Path, monkeypatch: pytest.MonkeyPatch, askable_bytes: int, grown_bytes: int
) -> None:
    (folder / "wmem_max").write_text(f"{askable_bytes}\n")
    (folder / "tcp_wmem").write_text(f"4096\t16384\t{grown_bytes}\n")
    monkeypatch.setattr(options, "_WMEM_MAX", folder / "wmem_max")
    monkeypatch.setattr(options, "_WMEM", folder / "tcp_wmem")


def test_a_larger_buffer_is_asked_for(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    limits(tmp_path, monkeypatch, 100_000, 150_000)

    assert send_buffer_bytes_max() == 200_000
    assert tuned_buffer_bytes()[1] == 200_000


@pytest.mark.parametrize("askable_bytes", [212_992, 2_097_152])
def test_a_buffer_that_grows_further_by_itself_is_left_alone(
    askable_bytes: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    limits(tmp_path, monkeypatch, askable_bytes, 4_194_304)
    before, after = tuned_buffer_bytes()

    assert send_buffer_bytes_max() == 4_194_304
    assert before == after


def test_limits_that_cannot_be_read_leave_it_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(options, "_WMEM_MAX", tmp_path / "none")
    monkeypatch.setattr(options, "_WMEM", tmp_path / "none")
    before, after = tuned_buffer_bytes()

    assert send_buffer_bytes_max() == 4 << 20
    assert before == after


def test_less_waits_in_the_kernel_on_a_near_path() -> None:
    wanted = SocketOptions(unsent_bytes=200_000, near_unsent_bytes=100_000)

    def unsent_bytes(connection: socket.socket) -> int:
        tune(connection, wanted)
        return connection.getsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT)

    with socket.socket() as unconnected:
        assert unsent_bytes(unconnected) == 200_000
    unconnected.close()
    assert options._unsent_bytes(unconnected, wanted) == 200_000
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as near,
    ):
        assert unsent_bytes(near) == 100_000


async def test_both_ends_repeat_lost_bytes_each_second() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        if not _has_rto_max(server):
            pytest.skip("this kernel is older than 6.15: no TCP_RTO_MAX_MS")
        wire = await dial(f"127.0.0.1:{server.getsockname()[1]}", 60)
        accepted = Wire(server.accept()[0])
    found = [one.detach() for one in (wire, accepted)]
    for one in found:
        with one:
            assert one.getsockopt(socket.IPPROTO_TCP, RTO_MAX_MS) == RTO_MAX_MS_LEAST


def _has_rto_max(one: socket.socket) -> bool:
    try:
        one.setsockopt(socket.IPPROTO_TCP, RTO_MAX_MS, RTO_MAX_MS_LEAST)
    except OSError:
        return False
    return True


def test_where_the_kernel_cannot_nothing_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket() as one:
        one.close()
        keep_trying(one)
    monkeypatch.setattr(options, "_RTO_MAX_MS", None)
    with socket.socket() as one:
        before = _rto_max(one)
        keep_trying(one)
        assert _rto_max(one) == before


def _rto_max(one: socket.socket) -> int | None:
    try:
        return one.getsockopt(socket.IPPROTO_TCP, RTO_MAX_MS)
    except OSError:
        return None
