"""A link's configured rate holds however low it is, and its figures respect it."""

import time
from dataclasses import replace
from random import Random

import pytest

from connectors.log import NewRecord
from streams import topics
from streams.federation.figures import figures
from streams.federation.io.senders import PeerSenders
from streams.federation.peers import LEFT, Peers
from streams.links.control import LinkControl
from streams.links.io.outbound_settings import OutboundSettings, PeerLinks
from streams.links.shaping import Shape
from streams.links.status import SenderStatus
from streams.settings_topic import SettingsView
from tests.harness.links import SETTINGS, Region, assert_same, has_all, shipping
from tests.harness.waiting import until
from transport.aio.options import SocketOptions
from transport.aio.sending import SendStreams
from transport.aio.stream_pool import StreamSettings
from transport.amst.limits import SchedulerLimits
from transport.amst.samples import LinkSampler, StreamReading
from transport.amst.scheduler import SendScheduler
from transport.amst.traffic import Traffic
from transport.session.control import MIRROR_FLOWS

RATE = 5_000  # 0.04 Mbit/s


async def write(region, size_bytes):
    await region.log.append(topics.STATE, 0, [NewRecord(None, Random(1).randbytes(size_bytes))])


@pytest.mark.parametrize("stream_count", [1, 3])
async def test_a_low_limit_holds_and_slow_frames_are_not_taken_for_a_stall(stream_count):
    ams, iad = Region("ams"), Region("iad")
    limits = SchedulerLimits(stall_ms=1_000, overdue_ms=60_000)
    streams = StreamSettings(count=stream_count, limits=limits)
    links = PeerLinks(Shape(RATE))
    async with (
        iad.listening(),
        shipping(ams, "iad", iad.address, links=links, streams=streams) as link,
    ):
        await until(lambda: link.status.control.limit_bytes_s == RATE, 30, "the link")
        began_s = time.monotonic()
        await write(ams, 2 * RATE)
        await until(has_all(iad, ams), 60, "the record")

        assert time.monotonic() - began_s > 1.5
    assert_same(iad, ams)


async def test_a_waiting_frame_goes_on_when_the_limit_is_lifted():
    ams, iad, links = Region("ams"), Region("iad"), PeerLinks(Shape(1))
    async with iad.listening(), shipping(ams, "iad", iad.address, links=links) as link:
        await until(lambda: bool(link.sessions), 30, "the link")
        await write(ams, 100_000)
        sent = link.session.keeper.streams.scheduler.counters.sent
        await until(lambda: sum(sent.values()) > 0, 30, "a frame in a stream's hands")
        links.keep_to(Shape())
        await until(has_all(iad, ams), 30, "the record")


async def test_urgent_frames_do_not_escape_the_limit_by_the_control_connection():
    flow = MIRROR_FLOWS[Traffic.CONTROL]
    scheduler = SendScheduler()
    scheduler.open_flow(flow, 1 << 20)
    streams = SendStreams(scheduler, SocketOptions(), lambda _: None)
    streams.set_pacing(RATE)
    began_s = time.monotonic()
    for _ in range(100):
        streams.submit(flow, Traffic.CONTROL, bytes(1_000))

    urgent_bytes = streams.take_urgent(lambda frame: len(frame.payload))

    assert 0 < urgent_bytes < RATE * (2 + time.monotonic() - began_s)
    await streams.close()


def test_a_limit_caps_capacity_and_so_raises_utilisation():
    control, sampler = LinkControl(), LinkSampler(0)
    for second in range(1, 11):
        reading = StreamReading(
            acked_bytes=second * 4_000,
            sent_bytes=second * 4_000,
            full_segment_bytes=second * 4_000,
            delivered_bytes_per_s=700_000_000,
        )
        control.observe(sampler.sample(second * 10**9, {1: reading}))
    unlimited = control.to_json()

    control.limit_bytes_s = RATE

    report = control.to_json()
    assert (report["capacity_bytes_s"], report["utilisation"]) == (RATE, 0.8)
    assert not report["capacity_is_lower_bound"]
    assert control.has_room(100_000), "a limit alone keeps no baseline from a link for good"
    control.limit_bytes_s = 10**10
    assert control.to_json() == unlimited


async def test_counters_and_limit_outlast_leaving_and_joining():
    ams = Region("ams")
    await ams.manager.recover_all()
    peers = Peers("ams", {"iad": ["iad.invalid:1"]})

    def make(peer, address, links):
        return OutboundSettings(
            lambda: ams.identity, SETTINGS, [], SenderStatus(peer, address), links=links
        )

    senders = PeerSenders(peers, SettingsView(ams.log), Shape(), make, lambda: None)

    def counted():
        status = {
            "region": "ams",
            "node": "ams-1",
            "uptime_s": 1,
            "deadletters": {},
            "links_in": [],
            "baselines": {"made": 0},
            "links_out": [sender.status.to_json() for sender in senders.senders],
            "former_links": senders.former.to_json(),
        }
        return figures(status)

    await senders.load()
    senders.links["iad"].keep_to(Shape(RATE))
    linked = peers.linked["iad"]
    for turn in (1, 2, 3):
        status = senders.senders[0].status
        status.wire_bytes, status.units, status.cuts = 100, 10, 1
        for peer in (replace(linked, state=LEFT), linked):
            await senders.change("iad", peer)
            await senders.load()
            counters = counted()["counters"]
            names = ("total_bytes_sent", "sync_operations", "error_count")
            assert [counters[name] for name in names] == [100 * turn, 10 * turn, turn]
    assert counted()["clusters"]["iad"]["partition_events"] == 3
    assert senders.links["iad"].shape.bytes_per_s == RATE
