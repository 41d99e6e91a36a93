"""A link steers itself: samples every so often, into the topic and for whoever asks."""

import json
from contextlib import asynccontextmanager
from dataclasses import replace
from random import Random

from connectors.log import NewRecord
from schemas.registry import decode_event
from streams import topics
from streams.links.control import STATE
from streams.links.io.outbound_settings import PeerLinks
from streams.links.io.stream_count import SAMPLES_MAX, LinkSteering, Steered
from streams.links.shaping import Shape
from tests.harness.links import WAIT_S, Region, has_all, shipping
from tests.harness.waiting import until
from transport.amst.stream_count import StreamLimits
from transport.hde.controller import STRONG_LEVEL
from transport.hde.flow import FlowSettings
from transport.hde.keyed import IS_COMPILED

OFTEN_NS = 20_000_000


@asynccontextmanager
async def steered(source, address, steering, links=None, settings=None):
    options = {"links": links or PeerLinks(), "steer": steering.run, "settings": settings}
    async with shipping(source, "us-east", address, **options) as link:
        yield link.status


def a_steering(source: Region, limits: StreamLimits) -> LinkSteering:
    steered = Steered("eu-west", "eu-west-1", "us-east", source.log, limits)
    return LinkSteering(steered, every_ns=OFTEN_NS)


async def test_samples_stand_in_the_topic_with_their_classes() -> None:
    source, target = Region("eu-west"), Region("us-east")
    steering = a_steering(source, StreamLimits(most=4))
    async with target.listening(), steered(source, target.address, steering):
        await source.produce(50, value_bytes=1_000)
        await until(has_all(target, source), WAIT_S, "the records to arrive")
        await until(lambda: len(source.stored(topics.LINKS, 0)) >= 3, WAIT_S, "three samples")
        await until(lambda: steering.samples[-1].is_app_limited, WAIT_S, "nothing more to send")
    events = [decode_event(record.value or b"") for record in source.stored(topics.LINKS, 0)]
    records = [record for name, record in events if name == "LinkSample"]
    classes = [traffic for record in records for traffic in record["class_bytes"]]
    sent = sum(sum(record["class_bytes"].values()) for record in records)

    assert len(records) == len(events)
    assert {record["peer"] for record in records} == {"us-east"}
    assert {"state", "catch_up", "control", "bulk"} == set(classes)
    assert sent > 0


async def test_what_is_known_of_a_link_is_json() -> None:
    source, target = Region("eu-west"), Region("us-east")
    steering = a_steering(source, StreamLimits(least=5, most=6))
    async with target.listening(), steered(source, target.address, steering) as status:
        await until(lambda: bool(steering.samples), WAIT_S, "a sample")
        await until(lambda: steering.samples[-1].stream_count == 5, WAIT_S, "five data streams")
    shown = json.loads(json.dumps(steering.to_json()))

    assert shown["node"] == status.node == "us-east-1"
    assert shown["streams_wanted"] == 5
    assert shown["decisions"] == []
    assert shown["samples"][-1]["at_s"] <= shown["now_s"]
    assert steering.samples.maxlen == SAMPLES_MAX


async def test_the_next_session_goes_on_with_the_count_of_the_last() -> None:
    source, target = Region("eu-west"), Region("us-east")
    steering = a_steering(source, StreamLimits(least=5, most=6))
    async with steered(source, target.address, steering) as status:
        async with target.listening():
            await until(lambda: bool(steering.samples), WAIT_S, "a sample")
        steering.samples.clear()
        async with target.listening():
            await until(lambda: status.sessions == 2, WAIT_S, "the second session")
            await until(lambda: bool(steering.samples), WAIT_S, "its first sample")

    assert steering.counting.count == 5
    assert not steering.counting.decisions


async def test_a_link_that_is_too_narrow_gets_a_higher_level() -> None:
    source, target = Region("eu-west"), Region("us-east")
    steering = a_steering(source, StreamLimits(most=1))
    dice = Random(1)

    links = PeerLinks(Shape(200_000))
    settings = replace(source.settings, flow=FlowSettings(adapts_level=True))
    async with (
        target.listening(),
        steered(source, target.address, steering, links, settings) as status,
    ):

        async def write_until_it_changes() -> bool:
            records = [NewRecord(None, dice.randbytes(2_000).hex().encode()) for _ in range(10)]
            await source.log.append(topics.STATE, 0, records)
            controller = status.control.flows.get(STATE)
            return controller is not None and controller.mode.level == STRONG_LEVEL

        await until(write_until_it_changes, WAIT_S, "the higher level")
        assert (
            f"{'keyed' if IS_COMPILED else 'window'}-3 needed" in status.to_json()["mode"]["reason"]
        )
        await write_until_it_changes()  # at that level
        links.keep_to(Shape())
        await until(has_all(target, source), WAIT_S, "the records to arrive")
        assert status.rewinds == 0


async def test_baseline_is_held_back_until_the_link_has_room():
    source, target, links = Region("eu-west"), Region("us-east"), PeerLinks()
    steering = a_steering(source, StreamLimits())
    async with target.listening(), steered(source, target.address, steering, links) as status:
        status.control.has_room = lambda _: False
        links.offer_baseline(7, b"baseline")
        await until(lambda: len(steering.samples) > 20, WAIT_S, "some samples")
        assert not links.taken

        del status.control.has_room
        await until(lambda: links.taken == 7, WAIT_S, "the baseline to arrive")
