"""A region whose links make, send and use baselines."""

import contextlib
import random
from typing import Any

from connectors.producer import StateProducer
from streams import topics
from streams.links.io.baselines import Baselines, BaselineSettings
from streams.links.io.dialler import run_sender
from streams.links.io.outbound_settings import OutboundSettings
from streams.links.status import SenderStatus
from streams.security.io.lease import Lease
from streams.security.residency import Residency
from tests.harness.links import PATIENT, PATIENT_STREAMS, Region
from tests.harness.memory_region import in_background

LIMITS = BaselineSettings(size_bytes=100_000)
DICE = random.Random(1)
DOCUMENTS: dict[str, dict[str, Any]] = {
    f"vm-{n}": {"id": f"{DICE.getrandbits(256):064x}", "state": "on", "n": 0} for n in range(300)
}


class BaselineRegion(Region):
    def __init__(self, name):
        super().__init__(name)
        self.senders = []
        self.baselines = baselines = Baselines(
            name,
            f"{name}-1",
            self.log,
            self.senders,
            LIMITS,
            Residency(),
            Lease.within_process(),
            dict,
        )
        self.listener_hooks = {
            "on_baseline": baselines.on_baseline,
            "find": baselines.directory.find,
        }

    async def start(self):
        await self.manager.recover_all()
        self.load(self.baselines)
        return self

    def load(self, baselines):
        for record in self.stored(topics.BASELINES):
            baselines.on_record(record.key, record.value)

    @contextlib.asynccontextmanager
    async def shipping_to(self, peer):
        """Run one life of a link; the same sender dials again, with what waits for the peer."""
        if not self.senders:
            link = lambda: self.identity, PATIENT, [self.state_sender()]
            status, baseline = SenderStatus(peer.name, peer.address), self.baselines.baseline
            self.senders.append(
                OutboundSettings(*link, status, streams=PATIENT_STREAMS, baseline=baseline)
            )
        async with in_background(run_sender(self.senders[0])):
            yield self.senders[0].status

    async def change_all(self, number):
        """Change every document, and fold the changes."""
        async with StateProducer(self.log, region=self.name, name=f"w{number}") as states:
            for entity, document in DOCUMENTS.items():
                await states.put(entity, document | {"n": number}, entity_type="vm")
        await self.fold()

    def arrived_from(self, other):
        return self.count(topics.REPLICA) == other.count(topics.STATE)
