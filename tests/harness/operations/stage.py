"""Simulated real nodes, with tokens, at which the examples of HTTP operations work."""

import asyncio
import contextlib
import json
import time
from functools import cached_property
from string import Template
from unittest.mock import AsyncMock, Mock, patch

from aiohttp import ClientResponseError

from connectors.log import NewRecord, TopicSpec
from dwcp.demo.control import DemoControl
from dwcp.demo.switch import RegionSwitch
from schemas.clocks import pack_stamp
from streams import topics
from streams.links.io.capacities import LinkCapacities
from streams.placement.decide import decide
from streams.security.announcements import PREFIX, Announcement
from streams.settings_topic import save_settings
from streams.state.repair.verifier import Verifier
from tests.harness import events
from tests.harness.operations.examples import Request, Token, load
from tests.harness.simulated.guest_move import GuestMove
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.simulated.nodes.world import OFF
from tests.harness.waiting import pause_s
from tests.harness.web_node import ON, SCOPES, encrypted, web_world

_ALL_MODULES = {"consensus": ON | {"scopes": SCOPES}, "mirror": ON, "forecast": ON, "placement": ON}
_MODULES_BY_AREA = {  # idle modules cost time
    "state": ("mirror",),
    "keys": ("consensus", "mirror"),
    "console": ("mirror",),
    "operate": ("mirror", "forecast", "placement"),
    "logs": ("mirror",),
    "mirror": ("mirror",),
    "cutover": ("mirror",),
    "failover": ("mirror",),
    "tables": (),
}
_QUIET_LINK = {
    "data_streams_max": 1,
    "probe_mib_per_day": 0,
    "heartbeat_ms": 5_000,
    "silence_ms": 60_000,
}


class Answer:
    """What has arrived of a response; its `status` is None without valid headers."""

    def __init__(self):
        self.status = None
        self.headers = {}
        self.content = b""

    def __repr__(self):
        return f"{self.status} {self.content[:400]}"

    @property
    def is_refusal(self):
        return self.status is not None and 400 <= self.status < 500

    @property
    def media_type(self):
        return self.headers.get("Content-Type", "").partition(";")[0]

    @cached_property
    def json(self):
        """Its value, or a list of those of its lines, or None."""
        if self.media_type == "application/x-ndjson":
            return [json.loads(line) for line in self.content.splitlines() if line]
        is_json = self.content and self.status != 500 and self.media_type == "application/json"
        return json.loads(self.content) if is_json else None


class Stage:
    """Sends requests to the nodes of a world, and runs an example's steps when they are due."""

    def __init__(self, world):
        self.world = world
        self.demo_link = Mock(is_cut=False)
        self.demo_region = Mock(is_running=True, url="http://localhost", stop=AsyncMock())
        self.ask_capacity = world.enter_context(_spy_on(LinkCapacities, "ask"))
        self.verify_state = world.enter_context(_spy_on(Verifier, "verify"))
        self._variables = {"n": 100}
        self._group = None
        self._prepared = None

    async def attempt(self, example, request):
        """Send a variant of an example, in the situation that the example needs."""
        await self.prepare(example)
        answer = await self.send(request, example.read_s)
        is_dry_run = ("dry_run", "true") in request.query
        if not (request.is_read or answer.is_refusal or example.changes_nothing or is_dry_run):
            self.begin_again()
        return answer

    def generalized(self, name):
        """Put `$n` back into a name, so that it is the same in each attempt at an example."""
        return name.replace(str(self._variables["n"]), "$n")

    def begin_again(self):
        self._prepared = None

    async def prepare(self, example):
        if self._prepared is not example:
            self._variables["n"] += 1
            await self.run(example.before)
            self._prepared = example

    async def run(self, steps):
        for step in steps:
            ((name, argument),) = step.items()
            if name.isidentifier():
                await getattr(self, name)(self._filled(argument))
                continue
            answer = await self.send(Request.parse(name, argument))
            assert answer.status in (200, 202), f"{step}: {answer}"
            self._variables |= answer.json | {"etag": answer.headers.get("ETag")}

    async def send(self, request, read_s=30):
        node = next(node for node in self.world.lives if node.name == request.node)
        headers = self._filled(request.headers)
        if request.token in (Token.SERVICE, Token.STRANGER):
            headers["Authorization"] = f"Bearer {token_for(request.token.name.lower())}"
        elif request.token is not Token.NONE:
            reads = request.is_read == (request.token is Token.FITTING)
            headers["Authorization"] = f"Bearer {token_for('read' if reads else 'write')}"
        body = self._filled(request.body)
        sending = node.client.request(
            request.method,
            self._filled(request.path),
            params=[(name, self._filled(value)) for name, value in request.query],
            data=json.dumps(body).encode() if isinstance(body, dict) else body or None,
            headers=headers,
        )
        answer = Answer()
        with contextlib.suppress(TimeoutError, ClientResponseError):
            async with asyncio.timeout(read_s), sending as response:
                answer.status, answer.headers = response.status, response.headers
                async for chunk in response.content.iter_any():
                    answer.content += chunk
                if request.method == "HEAD" or answer.status == 500:
                    await vars(node).pop("client").close()  # the node may not be done with it
        return answer

    def _filled(self, value):
        match value:
            case dict():
                return {name: self._filled(member) for name, member in value.items()}
            case list():
                return [*map(self._filled, value)]
            case str() if value.startswith("$") and value[1:] in self._variables:
                return self._variables[value[1:]]
            case str():
                return Template(value).safe_substitute(self._variables)
        return value

    async def wait_s(self, seconds):
        await pause_s(seconds)

    async def topic(self, place):
        """Add three records to `REGION/TOPIC`, which is created if necessary."""
        region, name = place.split("/")
        log = self.world[region].open_log()
        await log.create_topics([TopicSpec(name, 1)])
        await log.append(name, 0, [NewRecord(b"key", b"value")] * 3)

    async def rows(self, place):
        """Create `REGION/TOPIC` with a record that a table can read."""
        region, name = place.split("/")
        log = self.world[region].open_log()
        await log.create_topics([TopicSpec(name, 1)])
        await log.append(name, 0, [NewRecord(b"key", b"{}")])

    async def topic_id(self, place):
        """Make the id of `REGION/TOPIC` `$topic_id`."""
        region, name = place.split("/")
        self._variables["topic_id"] = self.world[region].cluster.topic_id(name)

    async def log_append_time(self, place):
        """Let Kafka set the timestamps of `REGION/TOPIC`, which a replay has to override."""
        region, name = place.split("/")
        self.world[region].cluster.set_settings(name, {"message.timestamp.type": "LogAppendTime"})

    async def group(self, name):
        """Let a group of west have read a record of `orders`. It replaces the previous one."""
        for region in self.world:
            region.cluster.group_offsets.pop(self._group, None)
        self._group = name
        self.world["west"].cluster.group_offsets[name] = {("orders", 0): 1}

    async def authorizer(self, region):
        self.world[region].cluster.has_authorizer = True
        self.world[region].cluster.is_open = True

    async def lose_acls(self, region):
        self.world[region].cluster.acls.clear()

    async def absent_node(self, name):
        """Store the announcement of a node of east that no longer runs."""
        announcement = Announcement(node=name, group="gone", host=name, url="")
        settings = {PREFIX + announcement.key: announcement.model_dump()}
        await save_settings(self.world["east"].open_log(), settings)

    async def image(self, name):
        (self.world.folder / "east" / name).write_bytes(b"an image")

    async def guest(self, name):
        """Run a guest in east that takes long to move, and a QEMU in west that waits for it."""
        GuestMove(name, self.world["east"].node, self.world["west"].node, page_s=2)

    async def dead_letter(self, entity):
        """Write a change that names another region; its letter is `$number`."""
        east = self.world["east"]
        self._variables["number"] = east.cluster.offsets(topics.DEADLETTER)[0][1]
        change = events.put(entity, origin_region="west", change_id=entity)
        record = NewRecord(entity.encode(), events.event(change))
        await east.open_log().append(topics.STATE, east.partition_of(entity), [record])
        await pause_s(0.2)


@contextlib.asynccontextmanager
async def full_stage(area):
    """East-0 owns all state of east and leads it, east-1 has to forward, and west-0 is a peer."""
    rare = Timers.BESIDE_STATE if area == "state" else Timers.ALL
    async with web_world(["east", "west"], rare) as world:
        world.enter_context(patch("streams.placement.agent._decide", _decide_in_process))
        stage = Stage(world)
        switch = RegionSwitch(stage.demo_region, asyncio.Event().wait)
        demo = DemoControl({("east", "west"): [stage.demo_link]}, {"west": switch})
        await demo.start()
        world.push_async_callback(demo.stop)
        modules = {name: _ALL_MODULES[name] for name in _MODULES_BY_AREA.get(area, _ALL_MODULES)}
        for region in world:
            urls = {peer: world[peer].urls[0] for peer in region.peers}
            region.configure(**encrypted(world.folder, "patients") | modules)
            region.configure(
                web=_token_files(world) | {"regions": urls, "demo": demo.url},
                state={"partition_count": 2},
                group={"heartbeat_s": 2},
                link=_QUIET_LINK,
                move={"folder": world.folder / region.name},
            )
        east = world["east"]
        if area == "console":  # releases have shown this letter, which only merge rules 1 make
            await east.log_before_switch(_ahead_of_time("late-1"))
        east.place((0, 1))
        east.node_count = 2
        east.launch()
        await world.start("west")
        if "consensus" in modules:
            await east.settled()
            await east.elected()
        await east.start()
        await pause_s(5)
        await stage.run(load(area)[0])
        yield stage


@contextlib.asynccontextmanager
async def lone_stage(*, mirrors):
    """One node that only mirrors, or that has every optional module off."""
    async with web_world(["east"]) as world:
        world["east"].configure(web=_token_files(world))
        if mirrors:
            sources = {"west": {"bootstrap": world.add_region("west").bootstrap}}
            world["east"].configure(
                mirror=ON | {"sources": sources}, state=OFF, group={"id": "from-west"}
            )
        await world.start("east")
        yield Stage(world)


def _ahead_of_time(entity):
    stamp = pack_stamp(time.time_ns() // 1_000_000 + 60_000)
    return events.put(entity, hybrid_timestamp=stamp, origin_region="east", change_id=entity)


def _spy_on(class_, method):
    """Record the calls of a method whose work leaves no trace in Kafka."""
    return patch.object(class_, method, autospec=True, side_effect=getattr(class_, method))


async def _decide_in_process(request):
    return decide(json.loads(json.dumps(request)))


def token_for(permission):
    return f"the-example-token-with-which-to-{permission}"


def _token_files(world):
    for permission in ("read", "write", "service", "stranger"):
        (world.folder / permission).write_text(token_for(permission))
    services = {
        "service": {"token": {"file": world.folder / "service"}},
        "stranger": {"token": {"file": world.folder / "stranger"}, "key_spaces": ["elsewhere"]},
    }
    tokens = {f"{name}_token": {"file": world.folder / name} for name in ("read", "write")}
    return tokens | {"services": services}
