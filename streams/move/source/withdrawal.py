"""Tells a move's target that the guest stays at the source.

The target ends a QEMU with half a guest by itself. It keeps one with a whole guest until it is
told, because that guest may have been given to it. So once memory was sent, a withdrawal is noted
on disk, and outlasts restarts of the source's node.
"""

import asyncio
import contextlib
from pathlib import Path
from typing import Final

from schemas.errors import MoveError
from streams.move.host.notes import WITHDRAWALS, Journal, Note
from streams.move.link.session import Conversation, LinkBrokeError
from streams.move.link.sessions import Sessions
from streams.move.link.tunnel import OUTAGE_S
from streams.move.source.binding import Binding
from streams.move.status import MoveStatus

_WHOLE_GUEST_S: Final = 86_400


async def withdraw(folder: Path, move_id: str, note: Note, binding: Binding) -> None:
    """Wait for the target and tell it. If this is cancelled, the note stays."""
    journal = Journal(folder, move_id, note, WITHDRAWALS)
    if note.has_migrated:
        with contextlib.suppress(MoveError):  # a full disk must not keep us from telling it now
            journal.record()
    with contextlib.suppress(TimeoutError, MoveError):
        async with asyncio.timeout(_WHOLE_GUEST_S if note.has_migrated else OUTAGE_S):
            await _tell_target(move_id, binding)
    with contextlib.suppress(OSError):  # the next start repeats it, which does no harm
        journal.delete()


async def resume_withdrawal(folder: Path, move_id: str, note: Note, sessions: Sessions) -> None:
    """Go on with a withdrawal that a restart interrupted."""
    journal = Journal(folder, move_id, note, WITHDRAWALS)
    binding = Binding(MoveStatus(move_id, note.order), sessions, journal)
    await withdraw(folder, move_id, note, binding)


async def _tell_target(move_id: str, binding: Binding) -> None:
    while True:
        link = await binding.wait()
        with (
            contextlib.closing(Conversation(link, move_id)) as target,
            contextlib.suppress(LinkBrokeError),
        ):
            link.outbox.drop(move_id)
            target.send("withdraw")
            while not (await target.answer(timeout_s=None))["is_done"]:
                pass
            return
