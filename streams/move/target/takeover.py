"""Starts a guest that the source has given away."""

import contextlib
from functools import partial
from pathlib import Path

from streams.move.host import qmp
from streams.move.host.notes import ArrivalNotes
from streams.move.host.qmp import GuestGoneError, Monitor, insist


async def take_over(path: Path, notes: ArrivalNotes, move_id: str, *, was_running: bool) -> bool:
    """Give a loaded guest its disks, and the run state that it had. Return whether this started it.

    Raises:
        GuestGoneError: Its state is not here, and it has never run and never will.
    """
    if notes.has_started(move_id) and notes.monitor(move_id) is None:
        return False
    if notes.is_gone(move_id):
        raise GuestGoneError("the target QEMU has ended or was restarted")
    try:
        return await insist(path, partial(_take_over, notes, move_id, was_running=was_running))
    except GuestGoneError:
        if notes.has_started(move_id):  # the source's disk may be outdated
            return False
        raise


async def _take_over(
    notes: ArrivalNotes, move_id: str, qemu: Monitor, *, was_running: bool
) -> bool:
    state = await qemu.run_state()
    if state == "inmigrate" or (await qemu.migration()).status is None:
        raise GuestGoneError("the target QEMU was restarted")
    if not was_running and state != "postmigrate":
        await qemu.activate_disks()
    elif state == "paused":
        await _start(notes, move_id, qemu)
        return True
    return False


async def _start(notes: ArrivalNotes, move_id: str, qemu: Monitor) -> None:
    """Leave the mark first: the guest can outlive this node, and end before the node is back."""
    # Without a note, which 0.4.0 did not store, the mark would say that `cont` was sent.
    is_first_try = notes.monitor(move_id) is not None and not notes.has_started(move_id)
    if is_first_try:
        with contextlib.suppress(OSError):  # a full folder must not keep the guest paused
            notes.mark_started(move_id)
    try:
        await qemu.ask("cont")
    except (qmp.CommandError, GuestGoneError) as error:
        if is_first_try:
            with contextlib.suppress(OSError):
                notes.unmark_started(move_id)
        await qemu.ask("quit")
        raise GuestGoneError(str(error)) from error
