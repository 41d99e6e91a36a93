"""Copied topics hold each record once and in order, whatever fails."""

import asyncio

import pytest

from connectors.log import NewRecord
from streams.mirror.cutover.commands import Order, promote
from streams.ownership.assignment import CAPABILITIES, Assignment, Share
from tests.harness.mutants.mirror_mutants import MIRRORING
from tests.harness.mutants.mutants import hunt
from tests.harness.simulated.mirror import NEW, PROMOTED, SLOTS, Schedule, World, _link, run_mirror
from tests.harness.waiting import pause_s

# The first seed that finds each; `make mutants` tells another if the schedules change.
FOUND = [
    ("an operator's decision", 111, "each record once, in order"),
    ("a promotion waits two seconds", 167, "nothing is mirrored after a promotion"),
    ("only a claim fences", 193, "each record once, in order"),
]


@pytest.mark.parametrize("seed", [*range(6), *(seed for _, seed, _ in FOUND)])
def test_each_record_arrives_once_and_in_order(seed: int) -> None:
    assert not run_mirror(seed).check


@pytest.mark.parametrize(("name", "seed", "check"), FOUND)
def test_a_fault_that_was_in_the_product_is_found(name, seed, check):
    (mutant,) = (mutant for mutant in MIRRORING if name in mutant.name)
    # Later seeds of its kind run only if a change of the product has shifted the dice.
    assert hunt(mutant, range(seed, 600, 3)).killed_by == check


async def test_a_promotion_fences_a_stale_owner_that_claimed_after_the_idle_member():
    world = World(Schedule(0, failures=0, records=0, promotes=True))
    source = world.node("east", "west", world.east)
    member, stale = nodes = [world.node("west", "east", world.west) for _ in range(2)]
    everything = frozenset(range(SLOTS))
    member.hold(everything)
    stale.assign(Assignment(frozenset(), Share(1, 2, "earlier"), CAPABILITIES))
    partitions = [(PROMOTED, number) for number in (0, 1)]  # one of them is the stale node's

    async def status():
        return member.to_json()

    async def no_other_member():
        return True

    async with asyncio.TaskGroup() as tasks:
        for node in nodes:
            world.broker.attach(node.log)
        running = [tasks.create_task(node.run()) for node in nodes]
        await _link(world, 15, [(source, member, everything)], is_calm=True)
        await _link(world, 2, [(source, stale, everything)], is_calm=True)
        world.broker.bytes_per_s = 20
        for tp in partitions:
            world.east.append(*tp, NewRecord(b"k", b"old"))
        await _link(world, 2, [(source, stale, everything)], is_calm=True)
        world.broker.bytes_per_s = 1e9

        order = Order("east", PROMOTED, force=True)
        await promote(
            member.rule_store,
            member.reverser,
            order,
            status,
            lambda: member.settler.settle_region("east", no_other_member),
        )
        for tp in partitions:
            await member.log.append(*tp, [NewRecord(None, NEW)])
        await pause_s(15)
        for task in running:
            task.cancel()

    assert [world.copied(tp) for tp in partitions] == [[NEW], [NEW]]
