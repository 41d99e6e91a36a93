"""`dwcp mirror cutover` hands a topic over while a second command aborts it."""

import asyncio
from functools import partial

import pytest

from connectors.log import NewRecord, TopicSpec
from dwcp.client.cutover import Cutover
from dwcp.client.http import post_json
from schemas.errors import NodeError
from streams.mirror.cutover.plan import Step
from tests.harness.acls import enforce, stored
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.simulated.nodes.world import LEAN, World
from tests.harness.simulated.races import Races
from tests.harness.waiting import until

FIELDS = {"from": "east", "to": "west"}


@pytest.fixture
async def world():
    """The two commands use different nodes, so that no lock of a node keeps them apart."""
    settings = LEAN | {"mirror": {"enabled": True}}
    async with World(["east", "west"], node_count=2, settings=settings, rare=Timers.ALL) as world:
        await enforce(world["east"].cluster, "shop WRITE topic orders*")
        await enforce(world["west"].cluster)
        await world.start()
        yield world


class Topic:
    """One that west mirrors from east, and the commands about it."""

    def __init__(self, world, name):
        self.name = name
        self._east = world["east"]
        self._west = world["west"]

    async def mirror(self):
        self._east.cluster.create(TopicSpec(self.name, 1))
        await self._east.open_log().append(self.name, 0, [NewRecord(b"key", b"order")])
        rule = {"from": "east", "topic": self.name, "same_name": True}
        await post_json(self._west.node.url, "/mirror", rule)
        await until(partial(self._west.cluster.has, self.name, 0), 30, "the mirror topic")

    async def cut_over_until(self, step):
        """Stop the command before a step. Return the operation that carries out the rest."""
        reached = asyncio.Event()
        released = asyncio.Event()

        async def post_to_west(path, body):
            if body.get("step") == step:
                reached.set()
                await released.wait()
            return await post_json(self._west.node.url, path, body)

        async def go_on():
            released.set()
            return await running

        command = self._command(post_to_west, self._east.nodes[0])
        await command.prepare()
        async with asyncio.timeout(30):
            while not command.report.ok:
                await asyncio.sleep(1)
                await command.prepare()
        running = asyncio.create_task(succeeds(command, command.run(30)))
        await asyncio.wait_for(reached.wait(), 30)
        return go_on

    async def abort(self, *, reaches_west):
        post_to_west = partial(post_json, self._west.nodes[1].url) if reaches_west else unreachable
        command = self._command(post_to_west, self._east.nodes[1])
        return await succeeds(command, command.abort(is_dry_run=False))

    async def writable_in(self):
        """Return the regions whose ACLs let the application write."""
        regions = []
        for region in (self._east, self._west):
            acls = [
                acl for acl in await stored(region.cluster) if acl.name in ("orders", self.name)
            ]
            if {acl.is_allowed for acl in acls if acl.operation == "WRITE"} == {True}:
                regions.append(region.name)
        return regions

    async def is_promoted(self):
        rules = (await self._west.node.read("/mirror"))["rules"]
        return any(rule["promoted"] for rule in rules if rule["topic"] == self.name)

    def stored_step(self):
        return self._west.node.mirror.journal.cutovers("east")[self.name].step

    def _command(self, post_to_west, source):
        fields = FIELDS | {"topic": self.name, "reverse": False}
        return Cutover(post_to_west, partial(post_json, source.url), fields)


async def unreachable(_path, _body):
    raise NodeError("west does not answer")


async def succeeds(command, work):
    try:
        await work
    except NodeError as error:
        if error.status != 400:
            raise
        return False
    return command.report.ok


@pytest.mark.long_except("False-True", "True-False")
@pytest.mark.parametrize("is_swapped", [False, True])
@pytest.mark.parametrize("reaches_west", [False, True])
async def test_an_abort_and_a_handover_never_both_succeed(world, reaches_west, is_swapped):
    deciding_region = "west" if reaches_west else "east"
    races = Races(world.lives, only=rf"{deciding_region}.* append\(", blocked_s=5)
    outcomes = set()
    for attempt in races:
        topic = Topic(world, f"orders-{attempt}")
        await topic.mirror()
        hand_over = await topic.cut_over_until(Step.PROMOTE)

        is_aborted, is_handed_over = await races.run(
            partial(topic.abort, reaches_west=reaches_west), hand_over, is_swapped=is_swapped
        )

        assert not (is_aborted and is_handed_over)
        is_promoted = await topic.is_promoted()
        assert is_promoted == is_handed_over
        assert await topic.writable_in() == ["west" if is_promoted else "east"]
        assert topic.stored_step() == (Step.DONE if is_promoted else Step.ABORTED)
        outcomes.add(is_promoted)
    assert outcomes == {False, True}
