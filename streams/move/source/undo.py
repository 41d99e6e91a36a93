"""Takes back a move's own steps at the source, and no others. It needs only the note."""

import contextlib
from functools import partial
from pathlib import Path

from schemas.errors import MoveError
from streams.move.host.notes import Journal, Note
from streams.move.host.qmp import CommandError, GuestGoneError, Migration, Monitor, insist
from streams.move.host.sockets import Socket
from streams.move.source.memory import (
    AUTO_CONVERGE,
    HELD_LIMIT_MS,
    PAUSE_BEFORE_SWITCHOVER,
    PRE_SWITCHOVER,
)
from streams.move.source.mirrors import remove_mirrors
from streams.move.source.throttle import restore_limits
from streams.move.source.views import remove_views


async def undo(path: Path, journal: Journal, *, is_restarted: bool) -> str:
    """Restore the guest at a monitor, however long that is busy, and say what became of it."""
    outcome = "is left as it was"
    if journal.note.has_migrated or journal.note.has_mirrors or journal.note.has_views:
        try:
            state = await insist(path, partial(_restore, path, journal, is_restarted=is_restarted))
            outcome = "keeps running here" if state == "running" else f"stays here, and is {state}"
        except GuestGoneError:
            outcome = "is gone, as its QEMU has ended"
        for socket in (Socket.MIRROR, Socket.MEMORY_OUT):
            socket.beside(path).unlink(missing_ok=True)
    journal.delete()
    return f"the guest {outcome}"


async def _restore(path: Path, journal: Journal, qemu: Monitor, *, is_restarted: bool) -> str:
    note = journal.note
    if note.has_views:  # before the guest takes their nodes into an I/O thread
        with contextlib.suppress(CommandError):  # which must not keep it paused
            await remove_views(qemu, path, journal.move_id)
    if note.has_migrated:
        migration = await qemu.migration()
        if not is_restarted or await _is_ours(qemu, migration, note):
            await _resume(qemu, migration, note)
    await restore_limits(qemu, journal.move_id, note.limits)
    await remove_mirrors(qemu, journal.move_id)
    if note.has_migrated:
        await _restore_settings(qemu, note)
    return await qemu.run_state()


async def _is_ours(qemu: Monitor, migration: Migration, note: Note) -> bool:
    """Tell our migration from one that an operator began while the node was down."""
    if not migration.has_ended:
        # Ours ended with its socket, unless it waits for us.
        return migration.status == PRE_SWITCHOVER and note.had_pause_before_switchover is not None
    if not migration.has_sent or note.statistics in (None, migration.statistics):
        return True
    if note.statistics or note.paused is None:
        return False
    return migration.was_paused_at(note.paused) and await qemu.has_capability(
        PAUSE_BEFORE_SWITCHOVER
    )


async def _resume(qemu: Monitor, migration: Migration, note: Note) -> None:
    if not migration.has_ended:
        await qemu.ask("migrate_cancel")
    migration = await qemu.ended_migration()
    if await qemu.run_state() == "postmigrate":
        # After a migration that did not complete, QEMU itself resumes a guest that was running.
        is_to_run = note.was_running and migration.has_sent
        await (qemu.ask("cont") if is_to_run else qemu.activate_disks())


async def _restore_settings(qemu: Monitor, note: Note) -> None:
    if note.downtime_limit_ms is not None and await qemu.downtime_limit_ms() == HELD_LIMIT_MS:
        await qemu.set_downtime_limit(note.downtime_limit_ms)
    if not (await qemu.migration()).has_ended:
        raise MoveError("another migration keeps the move from restoring QEMU's capabilities")
    await qemu.set_capability(AUTO_CONVERGE, is_on=note.had_auto_converge)
    if note.had_pause_before_switchover is not None:
        await qemu.set_capability(PAUSE_BEFORE_SWITCHOVER, is_on=note.had_pause_before_switchover)
    await note.leftovers.put_back(qemu)
