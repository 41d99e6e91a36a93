"""Baselines travel to the peer, and a new link begins where the old one ended."""

import asyncio
import contextlib
import json
import random
from collections.abc import AsyncIterator
from functools import partial
from typing import Any

from connectors.log import NewRecord
from connectors.producer import StateProducer
from schemas.registry import decode_event
from streams import topics
from streams.gossip.io.receiver import StateReceiver
from streams.links.io.baselines import Baselines, BaselineSettings
from streams.links.io.dialler import run_sender
from streams.links.io.inbound_settings import InboundSettings
from streams.links.io.listener import LinkListener
from streams.links.io.outbound_settings import OutboundSettings
from streams.links.status import SenderStatus
from tests.harness.links import SETTINGS, Region
from tests.harness.waiting import until

WAIT_S = 20
LIMITS = BaselineSettings(size_bytes=100_000)
DICE = random.Random(1)
DOCUMENTS: dict[str, dict[str, Any]] = {
    f"vm-{n}": {"id": f"{DICE.getrandbits(256):064x}", "state": "on", "n": 0} for n in range(300)
}


class Node:
    """A region's node as far as links and baselines go."""

    def __init__(self, name: str, limits: BaselineSettings = LIMITS) -> None:
        self.region = Region(name)
        self.senders: list[OutboundSettings] = []
        self.baselines = Baselines(name, f"{name}-1", self.region.log, self.senders, limits)

    async def start(self) -> None:
        await self.region.replica.restore()
        await self.baselines.load()

    @contextlib.asynccontextmanager
    async def listening(self) -> AsyncIterator[LinkListener]:
        region = self.region
        receiver = LinkListener(
            InboundSettings(
                lambda: region.identity,
                SETTINGS,
                [partial(StateReceiver, region.make_exchange())],
                None,
                self.baselines.on_baseline,
                find=self.baselines.directory.find,
            )
        )
        await receiver.start(region.address)
        try:
            yield receiver
        finally:
            # A listener that is closed while it opens loses sight of who is in it.
            await until(lambda: receiver._listener.open_count == 0, WAIT_S, "all have left")
            await receiver.stop()

    @contextlib.asynccontextmanager
    async def shipping_to(self, peer: "Node") -> AsyncIterator[SenderStatus]:
        """Run one life of a link; what waits for the peer outlives it."""
        region = self.region
        status = SenderStatus(peer.region.name, peer.region.address)
        outgoing = OutboundSettings(
            lambda: region.identity,
            SETTINGS,
            [region.state_sender()],
            status,
            baseline=self.baselines.baseline,
        )
        if self.senders:  # the same sender dials again
            outgoing = self.senders[0]
            status = outgoing.status
        else:
            self.senders.append(outgoing)
        running = asyncio.ensure_future(run_sender(outgoing))
        try:
            yield status
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)

    async def write(self, number: int) -> None:
        """Change every document, and fold the changes."""
        region = self.region
        before = [end for _, end in region.cluster.offsets(topics.STATE)]
        async with StateProducer(region.log, region=region.name, name=f"w{number}") as states:
            for entity, document in DOCUMENTS.items():
                await states.put(entity, document | {"n": number}, entity_type="vm")
            await states.flush()
        for partition, offset in enumerate(before):
            for record in region.stored(topics.STATE, partition)[offset:]:
                await region.replica.fold_state(partition, record)

    def arrived_from(self, other: "Node") -> bool:
        return self.region.count(topics.REPLICA) == other.region.count(topics.STATE)


@contextlib.asynccontextmanager
async def pair(limits: BaselineSettings = LIMITS) -> AsyncIterator[tuple[Node, Node]]:
    ams, iad = Node("ams"), Node("iad", limits)
    await ams.start()
    await iad.start()
    async with iad.listening():
        yield ams, iad


async def test_a_new_link_begins_with_what_the_peer_has_taken() -> None:
    async with pair() as (ams, iad):
        await ams.write(1)
        async with ams.shipping_to(iad) as status:
            await until(lambda: iad.arrived_from(ams), WAIT_S, "the first documents")
            made = await ams.baselines.make()
            await until(lambda: ams.senders[0].links.taken != 0, WAIT_S, "the baseline")
        cold_bytes = status.encoded_bytes
        await ams.write(2)
        async with ams.shipping_to(iad) as status:
            await until(lambda: iad.arrived_from(ams), WAIT_S, "the second documents")

        warm_bytes = status.encoded_bytes - cold_bytes
        flow = status.flows[topics.STATE]
        assert made["baseline"]
        assert flow.baseline_units == 1
        assert flow.nacks == 0
        assert warm_bytes * 4 < cold_bytes
        names = {one["name"] for one in iad.baselines.to_json()["held"]}
        assert made["baseline"] in names
        # It stands in both topics, for restarts.
        for node in (ams, iad):
            stored = [
                decode_event(record.value)[1]["region"]
                for record in node.region.stored(topics.BASELINES, 0)
                if record.value
            ]
            assert stored == ["ams"]


async def test_a_peer_that_lost_everything_is_served_without() -> None:
    async with pair() as (ams, iad):
        await ams.write(1)
        async with ams.shipping_to(iad) as status:
            await ams.baselines.make()
            await until(lambda: ams.senders[0].links.taken != 0, WAIT_S, "the baseline")
            await until(lambda: iad.arrived_from(ams), WAIT_S, "the first documents")
        for one in iad.baselines.to_json()["held"]:
            iad.baselines.directory.forget(int(one["name"], 16))
        await ams.write(2)
        async with ams.shipping_to(iad) as status:
            await until(lambda: iad.arrived_from(ams), WAIT_S, "the second documents")

        assert status.flows[topics.STATE].nacks == 1
        assert status.rewinds == 1


async def test_a_restart_knows_what_stands_in_the_topic() -> None:
    ams = Node("ams")
    await ams.start()
    await ams.write(1)
    made = await ams.baselines.make()
    await ams.write(2)
    await ams.baselines.make()
    held = ams.baselines.to_json()["held"]
    again = Baselines("ams", "ams-1", ams.region.log, [], LIMITS)

    await again.load()

    assert [one["name"] for one in again.to_json()["held"]] == [one["name"] for one in held]
    assert made["baseline"] in {one["name"] for one in held}


async def test_garbage_in_the_topic_is_named_and_skipped() -> None:
    ams = Node("ams")
    await ams.start()
    await ams.region.log.append(topics.BASELINES, 0, [NewRecord(b"x" * 8, b"rubbish")])
    again = Baselines("ams", "ams-1", ams.region.log, [], LIMITS)
    await again.load()

    assert again.to_json()["held"] == []
    assert json.dumps(again.to_json())
