"""A guest's move meets a cancel or a fault at each command to either QEMU."""

import asyncio
from functools import partial

import pytest

from tests.harness.simulated.guest_move import GuestMove
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.simulated.nodes.world import LEAN, World
from tests.harness.simulated.qemu import RunState
from tests.harness.simulated.races import Races


@pytest.fixture
async def world():
    async with World(["east", "west"], settings=LEAN, rare=Timers.ALL) as world:
        for region in world:
            region.configure(move={"folder": str(world.folder / region.name)})
        await world.start()
        yield world


def new_move(world, races, attempt):
    move = GuestMove(f"vm-{attempt}", world["east"].node, world["west"].node)
    move.source.on_command = lambda call: races.on_call(f"source: {call}")
    move.target.on_command = lambda call: races.on_call(f"target: {call}")
    return move


async def carry_out(move):
    await move.start()
    await move.judge()


@pytest.mark.long
async def test_a_cancel_at_any_point_of_a_move(world):
    changes = " (migrate|stop|cont|quit)"
    races = Races(only=f"{changes}|after query-(status|migrate|block)$", blocked_s=0.1)
    outcomes = set()
    for attempt in races:
        move = new_move(world, races, attempt)

        await races.run(partial(carry_out, move), move.cancel)

        await move.judge()
        outcomes.add(move.shown["state"])
    assert outcomes == {"cancelled", "done"}


async def start_until_loaded(move):
    """Hold back the target's last answer before the handover; return what releases it."""
    loaded = asyncio.Event()
    released = asyncio.Event()
    on_command = move.target.on_command

    async def hold(call):
        if move.target.state is RunState.PAUSED and call == "after migrate-set-capabilities":
            loaded.set()
            await released.wait()
        await on_command(call)

    async def release():
        released.set()
        await asyncio.sleep(0.1)

    move.target.on_command = hold
    await move.start()
    await asyncio.wait_for(loaded.wait(), 30)
    return release


@pytest.mark.long
async def test_the_target_gets_ready_at_any_point_of_a_cancel(world):
    races = Races()
    for attempt in races:
        move = new_move(world, races, attempt)
        release = await start_until_loaded(move)

        await races.run(move.cancel, release)

        await move.judge()
        assert move.shown["state"] == "cancelled"


@pytest.mark.long
async def test_a_late_cancel_is_a_conflict(world):
    move = GuestMove("vm", world["east"].node, world["west"].node)
    await carry_out(move)

    status, answer = await world["east"].node.post("/moves/cancel", {"id": move.shown["id"]})

    assert (status, answer["error"]["reason"]) == (409, "Move")


async def kill(region):
    region.kill()
    await region.start()
    await asyncio.sleep(1)  # for its link


async def restart(region):
    await region.stop()
    await region.start()


async def cut_off(region):
    (peer,) = region.peers
    region.world.cut(region.name, peer, is_one_way=True)
    await asyncio.sleep(region.node.config.link.silence_ms / 1_000 + 1)
    region.world.heal()


@pytest.mark.long_except("kill-west")
@pytest.mark.parametrize("name", ["east", "west"])
@pytest.mark.parametrize("fault", [kill, restart, cut_off])
async def test_a_fault_at_any_point_of_a_move(world, fault, name, monkeypatch):
    # A move that its source has forgotten keeps its place at the target for ten minutes.
    monkeypatch.setattr("streams.move.target.arrivals.ARRIVING_MAX", 1_000)
    races = Races(only="after migrate-continue| cont$")
    for attempt in races:
        move = new_move(world, races, attempt)

        await races.run(partial(carry_out, move), partial(fault, world[name]))

        await move.judge()
    assert move.shown["state"] == "done"  # so the last attempt has passed every point


@pytest.mark.long_except("stopped")
@pytest.mark.parametrize("faults", [[restart], [kill, kill]], ids=["stopped", "killed twice"])
async def test_the_target_learns_of_a_failure_after_the_source_s_restart(world, faults):
    move = GuestMove("vm", world["east"].node, world["west"].node)
    release = await start_until_loaded(move)
    world.cut("east", "west")
    await release()

    for fault in faults:
        await fault(world["east"])
    world.heal()

    await move.judge()
    assert (move.source.state, move.target.state) == (RunState.RUNNING, RunState.ENDED)
    await world.until(lambda: not [*world.folder.glob("*/.dwcp-*/*")], 1, "end of the notes")


@pytest.mark.long_except("stop-older memory")
@pytest.mark.parametrize(
    ("target_command", "promise"), [("query-status", "two places"), ("stop", "older memory")]
)
async def test_the_judge_notices_a_source_that_resumes(world, target_command, promise):
    async def resume_source(call):
        if call == "after cont":
            move.target.execute(target_command)
            move.source.execute("cont")

    move = GuestMove("vm", world["east"].node, world["west"].node)
    move.target.on_command = resume_source

    with pytest.raises(AssertionError, match=promise):
        await carry_out(move)
