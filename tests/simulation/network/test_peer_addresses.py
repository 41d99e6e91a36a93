"""A peer gets other addresses while its link is up, and no sender's error ends the node."""

import asyncio
import contextlib
import socket
from unittest.mock import patch

import pytest
from structlog.testing import capture_logs

from streams.federation.io.senders import PeerSenders
from streams.federation.peers import Peer, Peers
from streams.links.io.outbound_settings import OutboundSettings
from streams.links.shaping import Shape
from streams.links.status import SenderStatus
from streams.settings_topic import SettingsView
from tests.harness.links import Region, arrived
from tests.harness.memory_region import cancel
from tests.harness.waiting import pause_s
from transport.aio.stream_pool import StreamPool


async def resolve_to_loopback(host, port, **_):
    host.encode("idna")  # as the real resolver does
    return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port))]


class Pair:
    """ams sends to iad, whose node every host name reaches."""

    def __init__(self):
        self.ams = Region("ams")
        self.iad = Region("iad")
        peers = Peers("ams", {})
        self.senders = PeerSenders(
            peers, SettingsView(self.ams.log), Shape(), self._make, lambda: None
        )

    async def join(self, *hosts):
        addresses = tuple(self.iad.address.replace("127.0.0.1", host) for host in hosts)
        await self.senders.change("iad", Peer(addresses))
        await pause_s(8)

    async def ship(self):
        """Wait for new records to arrive, and return the hosts that carry the link."""
        await self.ams.produce(2)
        await arrived(self.iad, self.ams)
        (session,) = self.senders.links["iad"].sessions
        return [path.partition(":")[0] for path in session.keeper.paths]

    def _make(self, peer, address, links):
        ams = self.ams
        status = SenderStatus(peer, address)
        channels = [ams.state_sender()]
        return OutboundSettings(lambda: ams.identity, ams.settings, channels, status, links=links)


@pytest.fixture
async def pair(loopback):
    loopback.path.delay_ms_min = 25
    pair = Pair()
    await pair.ams.manager.recover_all()
    await pair.senders.load()
    async with contextlib.AsyncExitStack() as stack:
        loop = asyncio.get_running_loop()
        stack.enter_context(patch.object(loop, "getaddrinfo", resolve_to_loopback))
        await stack.enter_async_context(pair.iad.listening())
        running = asyncio.create_task(pair.senders.run())
        stack.push_async_callback(cancel, running)
        await pair.join("old")
        yield pair
        assert not running.done(), running.exception()


async def test_the_link_moves_if_the_old_session_ends_while_the_new_address_attaches(pair):
    connect = StreamPool.connect
    (old,) = pair.senders.links["iad"].sessions

    async def answer_late(*arguments):
        attached = await connect(*arguments)
        await old.ended.wait()
        return attached

    with patch.object(StreamPool, "connect", answer_late), capture_logs() as logs:
        await pair.join("old", "new")
        await pair.join("new")

    assert await pair.ship() == ["new"]
    assert "link.failed" not in [line["event"] for line in logs]


async def test_an_address_that_was_taken_away_carries_nothing(pair):
    await pair.join("old", "new")
    assert await pair.ship() == ["old", "new"]

    await pair.join("old")

    assert await pair.ship() == ["old"]


@pytest.mark.long
@pytest.mark.parametrize("host", ["link..example", "x" * 64])
async def test_an_impossible_host_name_is_shown_as_down(pair, host):
    await pair.join(host)
    assert pair.senders.senders[0].status.error.startswith(f"LinkClosed: {host}")

    await pair.join("new")

    assert await pair.ship() == ["new"]


async def test_a_sender_shows_an_unexpected_error_and_tries_again(pair):
    with patch("transport.aio.node_finder.dial", side_effect=KeyError("Ann-4711")):
        await pair.join("new")
    (sender,) = pair.senders.senders
    assert sender.status.state == "down"
    assert sender.status.error.startswith("Unexpected: ")
    assert "Ann-4711" not in sender.status.error

    assert await pair.ship() == ["new"]


async def test_a_change_of_peers_is_in_effect_when_it_is_acknowledged():
    senders = Pair().senders
    await senders.load()

    await senders.change("iad", Peer(state="left"))

    assert senders.peers.left == {"iad"}
