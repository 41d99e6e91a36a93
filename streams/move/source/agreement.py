"""Settles with the target which disks are copied, and checks that the others are equal."""

import contextlib
import os
import secrets
from pathlib import Path
from typing import Final, NamedTuple

from schemas.errors import MoveError
from streams.move.host import locks
from streams.move.host.survey import digest, examine
from streams.move.host.tasks import in_thread
from streams.move.link.tunnel import Tunnel
from streams.move.model.disks import (
    Action,
    Cpu,
    Disk,
    FileFacts,
    Image,
    Step,
    Survey,
    differing_share,
    may_be_one_file,
    missing_devices,
    not_shared,
    plan_steps,
)
from streams.move.model.messages import Message, Offer, Plan, PlannedCopy, Verb, from_body, to_body
from streams.move.status import MoveStatus

DISTINCT_SHARE: Final = 0.5  # a cache explains a few differing pages of one file, but not most
_MARKS_FROM: Final = 1 << 60
_KEEP: Final = "keep the source's disk until you have checked the guest's data"


class Copy(NamedTuple):
    """A disk to copy.

    Attributes:
        target: The top image of the waiting QEMU's disk.
        is_distinct: The target surely has another file. Otherwise it is copied only during the
            pause, because stale pages would overwrite what the running guest writes.
    """

    disk: Disk
    target: Image
    is_distinct: bool


class Agreement:
    """The disks of one move. Its methods raise `MoveError` if the guest cannot arrive.

    Attributes:
        unproven: The images that must be shared, for which the hosts have no proof of that.
    """

    def __init__(self, move: MoveStatus, tunnel: Tunnel) -> None:
        self.copies: list[Copy] = []
        self.unproven: list[Step] = []
        self._move = move
        self._tunnel = tunnel
        self._compared: list[Step] = []
        self._their_images: dict[str, list[Image]] = {}  # by top image

    async def reach(self, ours: Survey) -> Survey:
        """Have the target accept a plan, and return its survey. Nothing is written."""
        offer = Offer(first_mark=_MARKS_FROM + secrets.randbelow(_MARKS_FROM))
        with contextlib.ExitStack() as marks:
            await in_thread(self._mark_files, ours.images, marks, offer.first_mark)
            theirs = from_body(Survey, await self._tunnel.ask(Message(Verb.OFFER, to_body(offer))))
        self._their_images = {disk.images[0].name: disk.images for disk in theirs.disks}
        for step in plan_steps(ours, theirs):
            await self._prepare(step)
        if missing := ", ".join(missing_devices(ours, theirs)):
            doubt = f"the waiting QEMU lacks a {missing}: start both with the same options"
            if self._move.options.dry_run:
                raise MoveError(doubt)
            self._move.warnings.append(doubt)  # QEMU decides, as some devices have no state
        plan = Plan(copies=[_planned(copy) for copy in self.copies])
        await self._tunnel.ask(Message(Verb.PLAN, to_body(plan)))
        if not ours.migrates_bitmaps:
            self._warn_of_bitmaps()
        return theirs

    async def compare_paused(self) -> None:
        """Make sure that the disks that were not copied have every write of the paused guest."""
        for step in self._compared:
            if not await self._is_equal(step):
                raise not_shared(step.ours, step.theirs)

    async def is_needed(self, copy: Copy) -> bool:
        """Tell whether to copy a disk. For one that may be shared, ask during the pause.

        Two QEMUs must not write one qcow2 file, even with equal data: each caches its tables.
        """
        ours = copy.disk.images
        theirs = self._their_images[copy.target.name]
        if copy.is_distinct or copy.target.is_raw or len(ours) != len(theirs):
            return True
        for here, there in zip(ours, theirs, strict=True):
            if here.facts and here.facts.sample and there.facts and there.facts.sample:
                is_equal = await self._is_equal(Step(Action.COMPARE, here, there, copy.disk))
            else:
                is_equal = here.name == there.name
            if not is_equal:
                return True
        warn_unchecked(self._move, ours[0], "the target's file seems to be equal")
        return False

    def _warn_of_bitmaps(self) -> None:
        for copy in self.copies:
            if names := ", ".join(copy.disk.persistent_bitmaps):
                self._move.warnings.append(
                    f"the persistent bitmaps of {copy.disk.images[0].name} stay at the source "
                    f"({names}): make the next backup a full one"
                )

    def _mark_files(
        self, images: list[Image], marks: contextlib.ExitStack, first_mark: int
    ) -> None:
        for mark, image in enumerate(images, first_mark):
            if image.facts is not None and image.facts.sample is not None:
                file = marks.enter_context(Path(image.name).open("rb"))  # noqa: SIM115 - `marks` closes it
                locks.lock_byte(file.fileno(), mark)
                image.facts.mark = mark
                if image.is_writable and not image.facts.is_local:
                    os.fsync(file.fileno())  # so that the target sees the pages that we sampled

    async def _prepare(self, step: Step) -> None:
        action, ours, theirs, disk = step
        if action is Action.NONE:
            return
        if action is Action.WARN:
            warn_differing(self._move, ours)
            return
        if action is Action.SAMPLE or ours.facts is None or theirs.facts is None:
            self.unproven.append(step)
            return
        is_one_image = action is not Action.COPY or len(disk.images) == 1
        if not ours.is_writable and is_one_image and await self._is_equal(step):
            return
        now = await in_thread(examine, ours.name)
        share = differing_share(*(facts.sample or () for facts in (ours.facts, theirs.facts, now)))
        if action is Action.COPY:
            is_distinct = share > DISTINCT_SHARE or not may_be_one_file(ours.facts, theirs.facts)
            self._add(Copy(disk, theirs, is_distinct or not ours.is_writable))
        elif theirs.may_differ and not ours.is_writable:
            warn_differing(self._move, ours)
        elif share or not ours.is_writable:
            raise not_shared(ours, theirs)
        else:
            self._compared.append(step)
            if not (ours.facts.is_local and theirs.facts.is_local):  # else all of it is compared
                self.unproven.append(step)

    def _add(self, copy: Copy) -> None:
        self.copies.append(copy)
        name = copy.disk.images[0].name
        if copy.disk.has_snapshots:
            self._move.warnings.append(f"the internal snapshots of {name} stay at the source")
        if not copy.is_distinct:
            self._move.warnings.append(
                f"{name} may be the target's file too, so it is compared during the pause: "
                "let the storage pass locks, or give the waiting QEMU an empty disk"
            )

    async def _is_equal(self, step: Step) -> bool:
        """Compare an image that nobody writes now with the target's."""
        here = await in_thread(examine, step.ours.name)
        their_name = step.theirs.name.encode()
        there = from_body(FileFacts, await self._tunnel.ask(Message(Verb.EXAMINE, their_name)))
        if here.sample != there.sample:
            return False
        if here.is_device or there.is_device:
            if step not in self.unproven:
                why = "only some pages of a block device are compared"
                warn_unchecked(self._move, step.ours, why)
            return True
        is_as_old = (here.modified_ns, here.size_bytes) == (there.modified_ns, there.size_bytes)
        if is_as_old and may_be_one_file(here, there):
            return True
        their_digest = await self._tunnel.send(Message(Verb.DIGEST, their_name))
        return await digest(step.ours.name) == await their_digest


def warn_differing(move: MoveStatus, image: Image) -> None:
    """Say that the guest gets other content."""
    move.warnings.append(
        f"the read-only {image.name} was not copied, and the target's file differs; {_KEEP}"
    )


def warn_unchecked(move: MoveStatus, image: Image, why: str) -> None:
    """Say that nobody knows what the guest gets."""
    move.warnings.append(f"{image.name} was not copied, and is taken as shared: {why}; {_KEEP}")


def warn_uncompared_cpu(move: MoveStatus, cpu: Cpu | None) -> None:
    """Say that the target's CPU is unknown, if equal options do not make it equal."""
    if cpu is not None and cpu.follows_host:
        move.warnings.append(
            "the guest has its host's CPU features, and the target's were not compared: "
            "check that it still runs"
        )


def _planned(copy: Copy) -> PlannedCopy:
    """Count only the top image: the target may have what the backing files hold."""
    needed_bytes = min(copy.disk.size_bytes, copy.disk.images[0].allocated_bytes)
    growth_bytes = max(0, needed_bytes - copy.target.allocated_bytes)
    return PlannedCopy(name=copy.target.name, growth_bytes=growth_bytes)
