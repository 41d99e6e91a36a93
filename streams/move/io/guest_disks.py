"""The source's work on a guest's disks: agree on them with the target, then copy or compare."""

import contextlib
import os
import secrets
import uuid
from pathlib import Path
from typing import Final, NamedTuple

from schemas.errors import MoveError
from streams.move.disks import (
    Action,
    FileFacts,
    Image,
    Step,
    Survey,
    differing_share,
    may_be_one_file,
    not_shared,
    plan_steps,
)
from streams.move.io import locks
from streams.move.io.files import SourceImage
from streams.move.io.sending import DISK_SILENT_S, Conversation, SendingMove, in_thread
from streams.move.io.survey import digest, examine
from streams.move.messages import Offer, Plan, from_body, to_body
from streams.move.status import MoveStatus

DISTINCT_SHARE: Final = 0.5  # a cache explains a few differing pages of one file, but not most
_MARKS_FROM: Final = 1 << 60


class Copy(NamedTuple):
    """A disk to copy.

    Attributes:
        target_path: Below the target's folder.
        is_distinct: The target surely has another file. Otherwise it is copied only during the
            pause, because stale pages would overwrite what the running guest writes.
    """

    image: Image
    target_path: str
    is_distinct: bool


class GuestDisks:
    """The disks of one move."""

    def __init__(self, move: MoveStatus, target: Conversation, ours: Survey) -> None:
        self._move = move
        self._target = target
        self._ours = ours
        self._copies: list[Copy] = []
        self._compared: list[Step] = []

    async def agree(self) -> None:
        """Offer the guest, and wait for the first request for its memory. Nothing is written.

        Raises:
            MoveError: The guest cannot arrive with its disks.
        """
        offer = Offer(first_mark=_MARKS_FROM + secrets.randbelow(_MARKS_FROM))
        with contextlib.ExitStack() as marks:
            await in_thread(self._mark_files, marks, offer.first_mark)
            path = self._move.order.destination
            reply = await self._target.ask("guest", path=path, body=to_body(offer))
        for step in plan_steps(self._ours, from_body(Survey, reply)):
            await self._prepare(step)
        plan = Plan(copies=[copy.target_path for copy in self._copies])
        await self._target.ask("plan", body=to_body(plan))

    async def send_live(self) -> None:
        """Copy what can be copied while the guest runs."""
        for copy in self._copies:
            if copy.is_distinct:
                await self._send(copy, may_change=copy.image.is_writable)

    async def send_paused(self) -> None:
        """Make sure that the target has every write of the paused guest."""
        for step in self._compared:
            if not await self._is_equal(step):
                raise not_shared(step.ours, step.theirs)
        for copy in self._copies:
            if copy.image.is_writable or not copy.is_distinct:
                await self._send(copy, may_change=False)

    def _mark_files(self, marks: contextlib.ExitStack, first_mark: int) -> None:
        images = [image for disk in self._ours.disks for image in disk.images]
        for mark, image in enumerate(images, first_mark):
            if image.facts is not None and image.facts.sample is not None:
                file = marks.enter_context(Path(image.name).open("rb"))  # noqa: SIM115 - `marks` closes it
                locks.lock_byte(file.fileno(), mark)
                image.facts.mark = mark
                if image.is_writable and not image.facts.is_local:
                    os.fsync(file.fileno())  # so that the target sees the pages that we sampled

    async def _prepare(self, step: Step) -> None:
        action, ours, theirs = step
        if action is Action.NONE:
            return
        if action is Action.WARN:
            self._warn_differing(ours)
            return
        if action is Action.TRUST or ours.facts is None or theirs.facts is None:
            self._warn_unchecked(ours, "a node cannot read it")
            return
        if not ours.is_writable and await self._is_equal(step):
            return
        now = await in_thread(examine, ours.name)
        share = differing_share(*(facts.sample or () for facts in (ours.facts, theirs.facts, now)))
        if action is Action.COPY and theirs.in_folder is not None:
            is_distinct = share > DISTINCT_SHARE or not may_be_one_file(ours.facts, theirs.facts)
            self._copies.append(Copy(ours, theirs.in_folder, is_distinct))
        elif theirs.may_differ and not ours.is_writable:
            self._warn_differing(ours)
        elif share or not ours.is_writable:
            raise not_shared(ours, theirs)
        else:
            self._compared.append(step)

    async def _is_equal(self, step: Step) -> bool:
        """Compare an image that nobody writes now with the target's."""
        here = await in_thread(examine, step.ours.name)
        there = from_body(FileFacts, await self._target.ask("examine", path=step.theirs.name))
        if here.sample != there.sample:
            return False
        if here.is_device or there.is_device:
            self._warn_unchecked(step.ours, "only some pages of a block device are compared")
            return True
        is_as_old = (here.modified_ns, here.size_bytes) == (there.modified_ns, there.size_bytes)
        if is_as_old and may_be_one_file(here, there):
            return True
        self._target.send("digest", path=step.theirs.name)
        our_digest = await digest(step.ours.name)
        return bool(our_digest == (await self._target.answer(DISK_SILENT_S))["held"])

    def _warn_differing(self, image: Image) -> None:
        self._move.warnings.append(
            f"the read-only {image.name} was not copied, and the target's file differs"
        )

    def _warn_unchecked(self, image: Image, why: str) -> None:
        self._move.warnings.append(f"{image.name} was not copied, and is taken as shared: {why}")

    async def _send(self, copy: Copy, *, may_change: bool) -> None:
        order = self._move.order._replace(target_path=copy.target_path)
        disk = MoveStatus(uuid.uuid4().hex[:12], order)
        with contextlib.closing(SourceImage(Path(copy.image.name), may_change=may_change)) as image:
            if not await SendingMove(disk, image, guest=self._move.id).ship(self._target.link):
                raise MoveError("the link broke")
        self._move.sent_bytes += disk.sent_bytes
