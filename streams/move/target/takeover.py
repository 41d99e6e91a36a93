"""Starts a guest that the source has given away."""

from functools import partial
from pathlib import Path

from streams.move.host import qmp
from streams.move.host.qmp import GuestGoneError, Monitor, insist


async def take_over(path: Path, *, was_running: bool) -> bool:
    """Give a loaded guest its disks, and the run state that it had. Return whether this started it.

    Raises:
        GuestGoneError: Its state is not here, and it will never run.
    """
    return await insist(path, partial(_take_over, was_running=was_running))


async def _take_over(qemu: Monitor, *, was_running: bool) -> bool:
    state = await qemu.run_state()
    if state == "inmigrate" or (await qemu.migration()).status is None:
        raise GuestGoneError("the target QEMU was restarted")
    if not was_running and state != "postmigrate":
        await qemu.activate_disks()
    elif state == "paused":
        try:
            await qemu.ask("cont")
        except qmp.CommandError as error:
            await qemu.ask("quit")
            raise GuestGoneError(str(error)) from error
        return True
    return False
