"""Data streams over real sockets: many, killed, scaled, paced; paths."""

import contextlib
import socket
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from random import Random
from typing import Any

import pytest

from streams.links.io.listener import LinkListener
from streams.links.io.outbound_settings import PeerLinks
from streams.links.shaping import Shape
from tests.harness.faults.proxy import proxy_to
from tests.harness.links import (
    PATIENT_STREAMS,
    WAIT_S,
    Link,
    Region,
    arrived,
    assert_same,
    has_all,
    shipping,
)
from tests.harness.waiting import until
from transport.aio import sending
from transport.aio.options import SocketOptions, congestion_control, pace, tune
from transport.aio.sending import SendStream
from transport.aio.stream_pool import StreamSettings
from transport.amst.limits import SchedulerLimits
from transport.amst.traffic import DEFAULT_SHARES, Traffic
from transport.frame import Frame, encode_frame


@pytest.fixture
def ams() -> Region:
    return Region("ams")


@pytest.fixture
def iad() -> Region:
    return Region("iad")


@pytest.fixture
async def receiver(iad: Region) -> AsyncIterator[LinkListener]:
    async with iad.listening() as listening:
        yield listening


def streams_of(link: Link) -> dict[int, SendStream]:
    return link.session.keeper.streams.streams


def has_streams(link: Link, count: int) -> Callable[[], bool]:
    return lambda: bool(link.sessions) and len(streams_of(link)) == count


def with_streams(count: int) -> StreamSettings:
    return replace(PATIENT_STREAMS, count=count, drain_ms=500)


def unhurried(count: int) -> StreamSettings:
    """Nothing is sent again or given up only because it is late."""
    limits = SchedulerLimits(overdue_ms=120_000)
    return replace(PATIENT_STREAMS, count=count, drain_ms=120_000, limits=limits)


def break_off(stream: SendStream) -> None:
    """Cut a connection from below, as the network would."""
    stream.connection.shutdown(socket.SHUT_RDWR)


async def test_a_session_has_as_many_streams_as_it_is_told(
    ams: Region, iad: Region, receiver: LinkListener
) -> None:
    async with shipping(ams, "iad", iad.address, streams=unhurried(4)) as link:
        await until(has_streams(link, 4), WAIT_S, "4 streams")
        for count in (1, 16, 3):
            link.session.keeper.set_data_streams(count)
            await ams.produce(20, value_bytes=5_000)
            await until(has_streams(link, count), WAIT_S, f"{count} streams")
        await arrived(iad, ams)
        await until(lambda: receiver._takings[0].stream_count == 3, WAIT_S, "the peer's view")

        assert link.status.sessions == 1
        assert sum(link.session.keeper.streams.scheduler.counters.again.values()) == 0
    assert receiver.refused == {}


async def test_streams_die_and_the_session_lives(
    ams: Region, iad: Region, receiver: LinkListener
) -> None:
    dice = Random(1)
    async with shipping(ams, "iad", iad.address, streams=with_streams(4)) as link:
        await until(has_streams(link, 4), WAIT_S, "4 streams")
        for round_ in range(10):
            await ams.produce(10, value_bytes=20_000)
            streams = list(streams_of(link).values())
            victims = streams if round_ % 3 == 2 else dice.sample(streams, min(2, len(streams)))
            for stream in victims:
                break_off(stream)
            await until(has_streams(link, 4), WAIT_S, "4 streams again")
        await arrived(iad, ams)

        assert link.status.sessions == 1
        assert link.status.rewinds == 0
    assert receiver.refused == {}


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
async def test_a_stream_whose_thread_fails_is_replaced(
    ams: Region, iad: Region, receiver: LinkListener, monkeypatch: pytest.MonkeyPatch
) -> None:
    send, failures = sending.send_frame, [RuntimeError("a bug of ours")]

    def fail_once(*frame: Any) -> int:
        if failures:
            raise failures.pop()
        return send(*frame)

    monkeypatch.setattr(sending, "send_frame", fail_once)
    async with shipping(ams, "iad", iad.address, streams=with_streams(1)) as link:
        await ams.produce(20)
        await arrived(iad, ams)
        assert link.status.sessions == 1
    assert not failures
    assert receiver.refused == {}


async def test_a_link_that_stops_lets_arrive_what_is_under_way(
    ams: Region, iad: Region, receiver: LinkListener
) -> None:
    await ams.produce(50, value_bytes=10_000)
    async with shipping(ams, "iad", iad.address, streams=unhurried(2)) as link:
        await until(lambda: link.status.units > 0, WAIT_S, "something under way")
        scheduler = link.session.keeper.streams.scheduler
        await link.cut()

        assert scheduler.is_drained
    await until(lambda: not receiver._takings, WAIT_S, "the goodbye")
    assert receiver.refused == {}


@contextlib.asynccontextmanager
async def two_paths(
    ams: Region, iad: Region, second: str, count: int
) -> AsyncIterator[tuple[Link, Link]]:
    shared: dict[str, Any] = {"links": PeerLinks(), "streams": with_streams(count)}
    async with (
        shipping(ams, "iad", iad.address, **shared) as first_link,
        shipping(ams, "iad", second, **shared) as second_link,
    ):
        yield first_link, second_link


def spread(link: Link) -> dict[str, int]:
    paths = [stream.path for stream in streams_of(link).values() if not stream.is_retiring]
    return {path: paths.count(path) for path in link.session.keeper.paths}


async def test_two_addresses_of_one_node_are_paths_of_one_session(
    ams: Region, iad: Region, receiver: LinkListener
) -> None:
    """The second path dies and comes back, while the session goes on."""
    async with contextlib.AsyncExitStack() as stack:
        second = (await stack.enter_async_context(proxy_to(iad.address))).address
        link, other = await stack.enter_async_context(two_paths(ams, iad, second, 4))
        await until(lambda: bool(link.sessions or other.sessions), WAIT_S, "the session")
        if not link.sessions:
            link, other = other, link
        await until(
            lambda: sorted(spread(link).values()) == [2, 2], WAIT_S, "two streams on each path"
        )
        await ams.produce(20, value_bytes=5_000)
        await arrived(iad, ams)

        assert {link.status.state, other.status.state} == {"up", "path"}
        assert receiver.refused == {}
        assert other.status.node == "iad-1"
        assert link.status.sessions == 1


@pytest.fixture
async def relay(iad):
    """Another path to the same listener."""
    async with proxy_to(iad.address) as proxy:
        yield proxy


async def test_a_path_dies_and_comes_back(ams, iad, receiver, relay):
    async with shipping(
        ams, "iad", iad.address, links=(links := PeerLinks()), streams=with_streams(4)
    ) as link:
        await until(has_streams(link, 4), WAIT_S, "the streams")
        async with shipping(ams, "iad", relay.address, links=links) as other:
            await until(
                lambda: sorted(spread(link).values()) == [2, 2], WAIT_S, "two streams on each"
            )
            await relay.refuse()
            await until(lambda: spread(link)[iad.address] == 4, WAIT_S, "all on the first path")
            await ams.produce(20, value_bytes=5_000)
            await arrived(iad, ams)
            await relay.listen()
            await until(
                lambda: sorted(spread(link).values()) == [2, 2], WAIT_S, "two streams on each again"
            )
            await ams.produce(20, value_bytes=5_000)
            await arrived(iad, ams)

            assert (link.status.sessions, other.status.sessions) == (1, 0)
    assert receiver.refused == {}


async def test_a_session_goes_on_by_another_path_when_its_own_dies(ams, iad, receiver, relay):
    links = PeerLinks()
    async with shipping(ams, "iad", relay.address, links=links, streams=with_streams(2)) as first:
        await until(has_streams(first, 2), WAIT_S, "the first session")
        async with shipping(ams, "iad", iad.address, links=links) as second:
            await until(lambda: second.status.state == "path", WAIT_S, "the second path")
            await relay.refuse()
            await ams.produce(20)
            await until(lambda: second.status.state == "up", WAIT_S, "a session by the other path")
            await arrived(iad, ams)
            await relay.listen()
            await until(lambda: first.status.state == "path", WAIT_S, "the first path again")
            await ams.produce(20)
            await arrived(iad, ams)
            assert len(receiver._takings) == 1


async def test_a_stream_that_is_damaged_is_replaced(
    ams: Region, iad: Region, receiver: LinkListener
) -> None:
    """Half of all data streams carry damage once; the frames go again on others."""
    frames = 0

    def tamper(frame: Frame) -> bytes:
        nonlocal frames
        data = bytearray(encode_frame(frame))
        frames += frame.flow > 0
        if frame.flow > 0 and frames % 9 == 5:
            data[-1] ^= 1
        return bytes(data)

    async with (
        proxy_to(iad.address, tamper) as proxy,
        shipping(ams, "iad", proxy.address, streams=with_streams(3)) as link,
    ):
        for _ in range(20):
            await ams.produce(3, value_bytes=3_000)
            await until(has_all(iad, ams), WAIT_S, "the records")
        assert link.status.sessions == 1
    assert_same(iad, ams)
    assert set(receiver.refused) == {"Checksum"}


def test_options_that_are_missing_are_named_and_nothing_fails() -> None:
    with socket.socket() as connection:
        granted = tune(connection, SocketOptions(congestion_control=("no such",)))
        assert "TCP_CONGESTION" in granted.missing
        assert granted.congestion_control == congestion_control(connection)
        kept = tune(connection, SocketOptions(congestion_control=()))
        assert "TCP_CONGESTION" not in kept.missing
        assert pace(connection, 1e6) == ("SO_MAX_PACING_RATE" not in kept.missing)
        assert pace(connection, None) == ("SO_MAX_PACING_RATE" not in kept.missing)
    assert not pace(connection, 1e6)
    assert congestion_control(connection) == ""


async def test_pacing_is_shared_among_streams_and_changes_while_running(
    ams: Region, iad: Region, receiver: LinkListener
) -> None:
    async with shipping(ams, "iad", iad.address, streams=with_streams(2)) as link:
        await until(has_streams(link, 2), WAIT_S, "the streams")
        streams = link.session.keeper.streams

        for rate in (1e6, None, 5e6):
            is_paced = streams.set_pacing(rate)
            missing = {name for one in streams.streams.values() for name in one.granted.missing}
            assert is_paced == ("SO_MAX_PACING_RATE" not in missing)
            assert streams.bytes_per_s == rate
    assert receiver.refused == {}


async def test_a_peers_shape_holds_for_the_sessions_with_all_its_nodes(
    ams: Region, iad: Region, receiver: LinkListener
) -> None:
    other = Region("iad")
    other.identity = replace(other.identity, node="iad-2")
    links = PeerLinks(Shape(6e6, {**DEFAULT_SHARES, Traffic.BULK: 3}))

    def kept(link: Link) -> tuple[float | None, int]:
        streams = link.session.keeper.streams
        return streams.bytes_per_s, streams.scheduler.shares.shares[Traffic.BULK]

    async with other.listening(), shipping(ams, "iad", iad.address, links=links) as first:
        await until(has_streams(first, 1), WAIT_S, "the first session")
        assert kept(first) == (6e6, 3)
        async with shipping(ams, "iad", other.address, links=links) as second:
            await until(has_streams(second, 1), WAIT_S, "the second session")
            assert kept(first) == kept(second) == (6e6, 3)
            links.keep_to(Shape())
            assert kept(first) == kept(second) == (None, 1)
            links.keep_to(Shape(8e6))
        assert kept(first) == (8e6, 1)
    assert receiver.refused == {}
