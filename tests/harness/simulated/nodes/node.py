"""One life of a node: the product's `RegionNode` as a simulated process."""

import asyncio
import contextlib
import json

from dwcp.node.region_node import RegionNode
from tests.harness.simulated.nodes.kafka import Client, Connection
from tests.harness.simulated.nodes.process import Process

READY_S = 60


class Node(Process):
    """`Region.launch` makes one. A restart makes another, with the same name, address and folder.

    Attributes:
        number: Of all lives in the world.
        log: The `MemoryLog` behind its clients of its own region's Kafka; tests put faults there.
        on_call: Awaited with each `Call` to Kafka; it may wait, raise, or kill the node.
        reaches_kafka: Otherwise its requests get no answer.
        product: Its `RegionNode`; `app` is that one's Faust app.
        error: With which it has ended. That fails the world, unless `may_fail` is set.
    """

    def __init__(self, region, slot, config, log):
        super().__init__(config.web.bind)
        self.region, self.world = region, region.world
        self.slot, self.config, self.log = slot, config, log
        self.name, self.url = config.node_name, config.web_url
        self.number = len(self.world.lives)
        self.on_call = _ignore
        self.reaches_kafka = True
        self.is_killed = self.is_unplugged = self.may_fail = False
        self.product = self.app = self.error = None
        self._stop = asyncio.Event()
        self._running = self.spawn(self._run())

    def __repr__(self):
        return self.name

    def __hash__(self):
        return self.number

    @property
    def is_running(self):
        return not (self.is_killed or self._running.done())

    @property
    def is_ready(self):
        return self.is_running and self.product is not None and self.product.is_ready

    def module(self, name):
        """Return a module of `dwcp.node.modules`, by the name of its file."""
        path = f"dwcp.node.modules.{name}"
        return next(module for module in self.product._modules if type(module).__module__ == path)

    @property
    def manager(self):
        return self.module("state").partitions

    @property
    def exchange(self):
        return self.module("links").exchange

    @property
    def membership(self):
        return self.product._node.membership

    def restrict(self, restrictions):
        """Bind it as a sibling's announcement would."""
        self.product._node.restrictions.announced = restrictions
        self.product._node.restrictions.bind()

    @property
    def mirror(self):
        return self.module("mirror").mirror

    async def ready(self):
        await self.world.until(lambda: self.is_ready, READY_S, f"start of {self}")
        return self

    async def stop(self):
        """As SIGTERM; wait for its end."""
        self._stop.set()
        await asyncio.wait([self._running])

    def kill(self):
        """As SIGKILL: nothing more runs in it, and its host resets its connections."""
        self.is_killed = True
        self.reaches_kafka = False
        self.pause()
        self.world.network.reset_all_of(self)

    def unplug(self):
        """Let its host fall silent. The node runs on, unless it is also paused or killed."""
        self.is_unplugged = True
        self.reaches_kafka = False
        self.world.update_paths()

    def plug_in(self):
        self.is_unplugged = False
        self.reaches_kafka = not self.is_killed
        self.world.update_paths()

    async def request(self, method, path, **options):
        """Return the status and the JSON of an answer."""
        async with self.world.http.request(method, self.url + path, **options) as response:
            assert response.content_type == "application/json", await response.text()
            return response.status, await response.json()

    async def get(self, path):
        return await self.request("GET", path)

    async def post(self, path, body=None, headers=None):
        return await self.request("POST", path, json=body, headers=headers)

    async def read(self, path):
        status, body = await self.get(path)
        assert status == 200, body
        return body

    async def lines(self, path):
        async with self.world.http.get(self.url + path) as response:
            assert (response.status, response.content_type) == (200, "application/x-ndjson")
            return [json.loads(line) for line in (await response.text()).splitlines()]

    def connect(self, bootstrap, identity, *, transaction_timeout_ms=None, **options):
        """Stand in for the constructor of `KafkaLog`."""
        del transaction_timeout_ms
        region = next(region for region in self.world if region.bootstrap == bootstrap)
        log = self.log if region is self.region else region.open_log()
        return Client(Connection(self, region.kafka, identity=identity, **options), log)

    async def bury(self):
        """End whatever is left of it, when the world ends."""
        self.on_call = _ignore
        self.resume()
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self.stop(), READY_S)
        while tasks := asyncio.get_running_loop().cancel_all_of(self):
            await asyncio.wait(tasks, timeout=1)

    async def _run(self):
        try:
            self.product = self.product or RegionNode(self.config)
            await self.product.run(self._stop)
        except Exception as error:  # noqa: BLE001 - the world raises it
            self.error = error
        if not self.world.has_ended:
            self.kill()  # what it has left running ends with the process


async def _ignore(_call):
    pass
