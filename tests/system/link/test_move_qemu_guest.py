"""A running QEMU guest moves, and exactly one runs, whatever breaks."""

import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from streams.move import status
from streams.move.io.mover import Mover
from streams.move.io.sending import MoveLink
from streams.move.status import MoveOrder, MoveStatus
from tests.harness.guest import Guest, why_missing
from tests.harness.movers import Movers
from tests.harness.waiting import until

pytestmark = [
    pytest.mark.timeout(900),  # software emulation is slow on a busy machine
    pytest.mark.skipif(why_missing() is not None, reason=str(why_missing())),
]

SOCKET = "web.qmp"
BOOT_S = 300
SILENT_S = 90


class Moving(Movers):
    """A guest that counts here, and a QEMU that waits for it there."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.guest = Guest(self.here / SOCKET)
        self.waiting = Guest(self.there / SOCKET, is_waiting=True)

    def start(self) -> MoveStatus:
        return self.source.start(MoveOrder(SOCKET, "iad"))

    async def counts_on(self, guest: Guest) -> None:
        """Wait until a guest says more than was said before."""
        last = max([*self.guest.counted, *self.waiting.counted])
        try:
            await until(lambda: max(guest.counted, default=0) > last + 1, SILENT_S, "its count")
        except TimeoutError as error:
            error.add_note(f"It counted {[*guest.counted]}, and said: {''.join(guest.other_lines)}")
            raise


@pytest.fixture
async def moving() -> AsyncIterator[Moving]:
    with tempfile.TemporaryDirectory(prefix="guest-") as name:  # sockets have short paths
        made = Moving(Path(name))
        try:
            await until(lambda: bool(made.guest.counted), BOOT_S, "the guest's first number")
            yield made
        finally:
            made.guest.kill()
            made.waiting.kill()
            await made.close()


async def test_a_guest_whose_link_breaks_goes_on_and_moves_later(moving: Moving) -> None:
    async with moving.linked():
        move = moving.start()
        await until(lambda: move.done_bytes > 0, SILENT_S, "the first pages")
    await moving.ended(move, BOOT_S)

    assert "the guest keeps running here" in move.reason
    await moving.counts_on(moving.guest)
    await until(lambda: moving.waiting.process.poll() is not None, SILENT_S, "the other's end")
    assert not moving.waiting.counted

    moving.waiting = Guest(moving.there / SOCKET, is_waiting=True)
    await until(lambda: moving.waiting.is_up, SILENT_S, "a new one")
    async with moving.linked():
        move = moving.start()
        await moving.ended(move, BOOT_S)
    assert (move.state, move.reason) == (status.DONE, "")
    await moving.counts_on(moving.waiting)
    assert min(moving.waiting.counted) > max(moving.guest.counted)
    for number in (
        min(moving.guest.counted),
        max(moving.guest.counted),
        max(moving.waiting.counted) - 1,
    ):
        assert moving.waiting.disk.read_bytes()[number * 512 :].startswith(b"%d\n" % number)
    await until(lambda: moving.guest.process.poll() is not None, SILENT_S, "the old one's end")


async def test_a_guest_that_was_given_away_runs_there_after_a_restart(
    moving: Moving, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = MoveLink.send

    def send_but_go(link: MoveLink, move_id: str, kind: str, **fields: Any) -> int:
        return 0 if kind == "go" else send(link, move_id, kind, **fields)

    monkeypatch.setattr(MoveLink, "send", send_but_go)
    async with moving.linked():
        move = moving.start()
        await until(lambda: move.state == status.CHECKING, BOOT_S, "the last page")
        await moving.source.close()  # as at the node's end
    monkeypatch.undo()
    moving.source = Mover(moving.here, ["iad"])
    moving.source.resume()
    async with moving.linked():
        await moving.counts_on(moving.waiting)
    assert min(moving.waiting.counted) > max(moving.guest.counted)
