"""Carries out the messages of one guest, until the waiting QEMU has all of it."""

import contextlib
from pathlib import Path
from typing import Final

from schemas.errors import MoveError
from streams.move.host.cpu import present_features
from streams.move.host.notes import ArrivalNotes
from streams.move.host.qmp import Monitor, monitor
from streams.move.host.sockets import Socket
from streams.move.host.survey import digest, examine, survey_qemu
from streams.move.host.tasks import Tasks, in_thread
from streams.move.link.tunnel import TunnelExit
from streams.move.model.disks import Survey
from streams.move.model.messages import (
    Features,
    Message,
    Offer,
    Plan,
    Sample,
    Verb,
    from_body,
    to_body,
)
from streams.move.target.exports import Exports
from streams.move.target.loading import Loader, require_waiting
from streams.move.target.sampling import Sampler
from transport.frame import PAYLOAD_BYTES_MAX

_SURVEY_BYTES_MAX: Final = PAYLOAD_BYTES_MAX - 1_024


class Arrival:
    """One guest on its way in.

    QEMU is changed only after a note is on disk. So it still waits after a refusal, and after any
    later failure or a crash the note tells that it holds half a guest.
    """

    def __init__(self, move_id: str, folder: Path, path: Path, tunnel: TunnelExit) -> None:
        self.path = path
        self.tunnel = tunnel
        self._move_id = move_id
        self._folder = folder
        self._tasks = Tasks()
        self._is_noted = False

    async def run(self) -> None:
        """Load the guest and leave it paused, or raise `MoveError`."""
        await self._tasks.run(self._receive())

    async def _receive(self) -> None:
        offer = from_body(Offer, (await self.tunnel.get()).body)
        async with monitor(self.path) as qemu:
            survey = await self._answer_offer(qemu, offer)
            exports = Exports(qemu, self.path, self._move_id, self._tasks)
            with contextlib.closing(Loader(qemu, self.path)) as loader:
                async with exports.connections:
                    while (message := await self.tunnel.get()).verb is not Verb.END:
                        reply = await self._answer(message, qemu, survey, exports)
                        if reply is None:
                            reply = await self._apply(message, survey, exports, loader)
                        self.tunnel.reply(reply)
                await loader.finish()
        self.tunnel.reply(b"")

    async def _answer_offer(self, qemu: Monitor, offer: Offer) -> Survey:
        await require_waiting(qemu)
        Socket.MEMORY_IN.require_room(self.path)
        survey = await survey_qemu(qemu, self._folder, offer.first_mark)
        body = to_body(survey)
        if len(body) > _SURVEY_BYTES_MAX:
            raise MoveError("the waiting QEMU has too many images: shorten its backing chains")
        self.tunnel.reply(body)
        return survey

    async def _answer(
        self, message: Message, qemu: Monitor, survey: Survey, exports: Exports
    ) -> bytes | None:
        """Return the reply to a message that changes nothing, and None for any other."""
        match message.verb:
            case Verb.EXAMINE:
                return to_body(await in_thread(examine, _own_file(message, survey)))
            case Verb.DIGEST:
                return await digest(_own_file(message, survey))
            case Verb.SAMPLE:
                sampler = Sampler(qemu, self.path, self._move_id)
                sample = from_body(Sample, message.body)
                return to_body(await sampler.read(sample, survey, is_copying=exports.are_open))
            case Verb.FEATURES if survey.cpu is not None:
                names = from_body(Features, message.body).names
                return to_body(Features(names=await present_features(qemu, survey.cpu, names)))
        return None

    async def _apply(
        self, message: Message, survey: Survey, exports: Exports, loader: Loader
    ) -> bytes:
        match message.verb:
            case Verb.PLAN:
                await exports.accept(from_body(Plan, message.body), survey)
            case Verb.OPEN:
                self._note()
                writer = await exports.open(message.disk)
                return to_body(await writer.held())
            case Verb.FLUSH:
                await exports.flush()
            case Verb.CLOSE:
                await exports.close()
            case Verb.MEMORY:
                self._note()
                await loader.write(message.body)
            case _:
                return await exports.writer(message.disk).apply(message)
        return b""

    def _note(self) -> None:
        if not self._is_noted:
            ArrivalNotes(self._folder).write(self._move_id, self.path)
            self._is_noted = True


def _own_file(message: Message, survey: Survey) -> str:
    name = message.body.decode(errors="replace")
    if all(image.name != name or image.facts is None for image in survey.images):
        raise MoveError(f"{name} is no disk of the waiting QEMU")
    return name
