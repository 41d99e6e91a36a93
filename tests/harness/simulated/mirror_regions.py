"""A `Pair` that is linked both ways and answers HTTP requests, as the commands make them."""

import asyncio
import functools
import inspect
import json
from unittest.mock import AsyncMock, Mock

from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from connectors.log import NewRecord
from connectors.memory import MemoryLog
from dwcp.config.mirror import MirrorConfig
from streams.mirror.io.mirror import Mirror
from streams.mirror.io.timing import wall_ms
from streams.ownership.assignment import CAPABILITIES, Assignment, Share
from streams.web.mirror import add_routes
from streams.web.server.forwarding import FORWARDED
from tests.harness.simulated.mirror import SLOTS, _records
from tests.harness.simulated.mirror_pair import SOURCE, Pair
from tests.harness.virtual_time import run


class Regions(Pair):
    """`source` stays the node of east and `target` that of west, whichever way records flow."""

    def __init__(self):
        self.configs = {"east": {}, "west": {}}
        self.others = []  # further nodes of west
        self.silent = []  # those of them that do not answer requests
        super().__init__()

    def start(self, region):
        peer, cluster = ("west", self.east) if region == "east" else ("east", self.west)
        config = MirrorConfig.model_validate(self.configs[region])
        settings = config.settings(region, (peer,), SLOTS)
        node = Mirror(settings, MemoryLog(cluster), config.rules(region), config.homes())
        self._running[node,] = asyncio.ensure_future(node.run())
        return node

    def start_target(self):
        self.target = self.start("west")
        self.connect()

    def connect(self):
        self.link(self.source, self.target)
        self.link(self.target, self.source)

    async def restart(self, **configs):
        """Restart both nodes, with other `mirror` sections if given."""
        await self.stop()
        self.configs |= configs
        self.source = self.start("east")
        self.start_target()

    def add_node(self):
        self.others.append(node := self.start("west"))
        self.link(self.source, node)
        for number, each in enumerate((self.target, node)):
            held = frozenset(range(number, SLOTS, 2))
            each.assign(Assignment(held, Share(number, 2, "1"), capabilities=CAPABILITIES))

    def produce(self, cluster, words, tp=SOURCE, time_ms=None):
        """Write one record for each word, which is also its key; `-` is an aborted one."""
        for word in words.split():
            record = NewRecord(word.encode(), word.encode(), (), time_ms or wall_ms())
            cluster.append(*tp, record, is_aborted=word == "-")
        cluster.appended.set()

    def read(self, cluster, tp=SOURCE, offset=0):
        return " ".join(r.value.decode() for r in _records(cluster, *tp) if r.offset >= offset)

    async def ask(self, node, path, body=None, headers=None):
        async def ask_mirrors(path, **_):
            others = self.others if node is self.target else ()
            answering = [other for other in others if other not in self.silent]
            answers = [await self.ask(other, path, headers={FORWARDED: "1"}) for other in answering]
            return answers, ["silent"] * (len(others) - len(answering))

        app = web.Application()
        add_routes(app, node, node.inspector.region, Mock(ask_mirrors=ask_mirrors))
        request = make_mocked_request("GET" if body is None else "POST", path, headers, app=app)
        request.read = AsyncMock(return_value=json.dumps(body).encode())
        return json.loads((await (await app.router.resolve(request)).handler(request)).text)


def with_regions(test):
    """Run a coroutine test in virtual time, with `Regions` as its first argument."""

    async def whole(arguments):
        regions = Regions()
        try:
            await test(regions, **arguments)
        finally:
            await regions.stop()

    def in_virtual_time(**arguments):
        run(whole(arguments))

    in_virtual_time.__signature__ = inspect.signature(functools.partial(test, None))
    return in_virtual_time
