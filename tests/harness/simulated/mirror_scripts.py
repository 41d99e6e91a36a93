"""Orders of events that can break the mirror, and that random schedules seldom reach."""

from unittest.mock import patch

from aiokafka import errors

from streams import topics
from tests.harness.simulated.mirror_schedule import PROMOTED, Schedule, simulate
from tests.harness.simulated.mirror_world import node_of
from tests.harness.virtual_time import run
from tests.harness.waiting import pause_s


def decision_on_two_nodes(seed):
    """A node still means to resume at the start when another has done that."""

    async def script(trial):
        first, second, _ = trial.targets
        trial.keep_in_group(first)
        trial.append(place := (PROMOTED, 0))
        await serve(trial, first)
        trial.expire(place, trial.append(place) + 1)
        trial.append(place)
        await serve(trial, first)
        order = {"from": "east", "topic": PROMOTED, "at": "earliest"}
        await trial.ask(first, "/mirror/resume", order)
        trial.keep_in_group(second)
        await serve(trial, second)
        await trial.ask(second, "/mirror/resume", order)
        await serve(trial, second)

    return run(simulate(Schedule(seed), script))


def promotion_during_a_transaction(seed):
    """The transaction takes longer than a command would wait for it without asking."""

    async def script(trial):
        first = trial.targets[0]
        trial.keep_in_group(first)
        await _copy_one_each(trial, first)
        await write_slowly(trial, first)
        await trial.promote(first)

    return run(simulate(Schedule(seed, promotes=True), script))


def claim_that_is_compacted_away(seed):
    """An expelled node copies what a member is about to commit; a second member claims last."""

    async def script(trial):
        slow, sibling, expelled = trial.targets
        trial.keep_in_group(slow, sibling)
        await _copy_one_each(trial, slow)
        await write_slowly(trial, slow)
        await serve(trial, expelled)
        await serve(trial, sibling)
        trial.compact()
        await pause_s(5)

    # Each member then has a partition in each slot.
    return run(simulate(Schedule(seed, partitions=6), script))


def old_end_at_a_takeover(seed):
    """A broker tells the successor an end of `dwcp.mirror` from before the last position."""

    async def script(trial):
        async def tell_old_end(topic, partitions=None):
            ends = await end_offsets(topic, partitions)
            return {number: old_ends[number] for number in ends} if topic == topics.MIRROR else ends

        first, second, _ = trial.targets
        log = node_of(first).log
        end_offsets = log.end_offsets
        trial.keep_in_group(second)
        for _ in range(2):
            old_ends = await end_offsets(topics.MIRROR)
            trial.append((PROMOTED, 0))
            await serve(trial, second)
        with patch.object(log, "end_offsets", tell_old_end):
            trial.keep_in_group(first)
            await serve(trial, first)

    return run(simulate(Schedule(seed), script))


def commit_that_seems_to_fail(seed):
    """The stored position moves while its partition goes on copying."""

    async def script(trial):
        async def fail_once(call):
            if call.name.startswith("EndTxn") and call.is_done:
                node.on_call = on_call
                raise errors.UnknownError

        node = node_of(first := trial.targets[0])
        trial.keep_in_group(first)
        await _copy_one_each(trial, first)
        on_call, node.on_call = node.on_call, fail_once
        await _copy_one_each(trial, first)

    return run(simulate(Schedule(seed), script))


async def serve(trial, target, seconds=3):
    """Link one target for a while."""
    trial.link(trial.sources[0], target)
    await pause_s(seconds)
    await trial.stop(trial.sources[0], target)


async def write_slowly(trial, target):
    """Write to each partition, and hold up a target's next transaction for eight seconds."""

    async def delay_once(call):
        if call.name.startswith("AddPartitionsToTxn"):
            node.on_call = on_call
            await pause_s(8)

    node = node_of(target)
    on_call, node.on_call = node.on_call, delay_once
    for place in trial.written:
        trial.append(place)
    await pause_s(0.5)
    assert node.on_call is on_call, "no transaction has begun"


async def _copy_one_each(trial, target):
    trial.link(trial.sources[0], target)
    for place in trial.written:
        trial.append(place)
    await pause_s(4)
