"""Checks, through both QEMUs, the disks that are not copied because they seem to be shared.

A sample at the start finds an empty or foreign disk. The blocks that the guest writes from then on
are compared in its pause, which finds a clone. `model/sharing.py` says what counts as proof.

A difference that the guest would see in a writable disk fails the move. Without a proof either way,
as for an idle guest, the move goes on with a warning. That is more likely with the capability
`dirty-bitmaps`, because writes are then tracked only until the phase `memory`.
"""

import asyncio
import contextlib
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from schemas.errors import MoveError
from streams.move.host.notes import Journal
from streams.move.host.qmp import CommandError, Monitor
from streams.move.link.tunnel import Tunnel
from streams.move.model.disks import Step, Survey
from streams.move.model.messages import Message, Sample, Sampled, Verb, from_body, to_body
from streams.move.model.sharing import (
    Baseline,
    Hashes,
    blocks_of,
    differing,
    is_among,
    is_foreign,
    lacks_most_data,
    spread,
)
from streams.move.source.agreement import warn_differing, warn_unchecked
from streams.move.source.views import UNREADABLE, AnyView, View, Views, highest_written
from streams.move.status import MoveStatus

_SETTLE_S: Final = 0.25  # for writes under way to reach the storage


@dataclass
class _Watched:
    step: Step
    node: str
    baseline: Baseline = field(default_factory=Baseline)
    last_sample: list[int] = field(default_factory=list)
    was_read_early: bool = False

    @property
    def may_read_target_early(self) -> bool:
        storage = self.step.theirs.storage
        return storage is not None and not storage.may_cache


class SharedDisks:
    """Those of one move. The methods come in this order, and raise `MoveError` to refuse it."""

    def __init__(self, move: MoveStatus, path: Path, tunnel: Tunnel, journal: Journal) -> None:
        self._move = move
        self._tunnel = tunnel
        self._journal = journal
        self._views = Views(move.id, path)
        self._watched: list[_Watched] = []
        self._last_views: dict[str, AnyView] = {}  # by node
        self._paused: Monitor | None = None
        self._migrates_bitmaps = False

    async def sample(self, steps: Sequence[Step], ours: Survey) -> None:
        """Compare what can be compared while the guest runs, and begin to track its writes."""
        self._migrates_bitmaps = ours.migrates_bitmaps
        nodes = set()
        for step in steps:
            storage = step.ours.storage
            if storage is None or step.theirs.storage is None:
                self._warn(step, "a node or QEMU is too old to read it, or its driver is unknown")
            elif not step.disk.may_read_paused:
                self._warn(step, "a QEMU before 9.0 may abort if it is read in an I/O thread")
            elif storage.node not in nodes:  # a filter and the image below it have the same one
                nodes.add(storage.node)
                self._journal.record(has_views=True)
                try:
                    await self._sample(_Watched(step, storage.node))
                except CommandError as error:
                    self._warn(step, str(error))
        if nodes and self._move.options.dry_run:
            await self._views.stop_tracking()
            self._journal.delete()

    async def note_written(self) -> None:
        """Note blocks that the guest has written, as it is likely to change them again."""
        if readable := [one for one in self._watched if one.was_read_early]:
            await asyncio.sleep(_SETTLE_S)
        for watched in readable:
            with contextlib.suppress(*UNREADABLE):  # the pause has other ways to read
                await self._note_written(watched)
        if self._migrates_bitmaps and self._journal.note.has_views:  # QEMU would fail on ours
            await self._views.stop_tracking()

    async def open_paused(self, qemu: Monitor) -> None:
        """Export the disks and choose their blocks, before QEMU lets go of them.

        Later, an export would take them back, and QEMU answers nothing but reads.
        """
        self._views.use_monitor(qemu)
        for watched in [one for one in self._watched if not one.step.ours.is_writable]:
            with contextlib.suppress(*UNREADABLE):
                await self._look_early(watched)
                self._watched.remove(watched)
        self._paused = qemu
        if nodes := [one.node for one in self._watched]:
            with contextlib.suppress(CommandError):  # QEMU may run its user's NBD server
                views = await self._views.open(qemu, nodes)
                self._last_views.update(zip(nodes, views, strict=True))
        for watched in self._watched:
            if watched.node in self._last_views:
                await self._choose_blocks(qemu, watched)
            elif watched.node == watched.step.disk.node:  # a job would give it back to the device
                self._warn(watched.step, "QEMU cannot export it, and it has no format node")
            else:
                self._last_views[watched.node] = await self._views.by_jobs(qemu, watched.node)
                await self._choose_blocks(qemu, watched)

    async def compare_paused(self) -> None:
        """Compare the written blocks, once QEMU has flushed its disks and let go of them."""
        for watched in self._watched:
            try:
                if (view := self._last_views.get(watched.node)) is not None:
                    await self._compare_paused(watched, view)
            except UNREADABLE as error:
                self._warn(watched.step, str(error))
        await self._views.close()

    async def _sample(self, watched: _Watched) -> None:
        step = watched.step
        if step.ours.is_writable:
            await self._views.track(watched.node)
        if not step.disk.has_fragile_exports:
            with contextlib.suppress(*UNREADABLE):  # the pause has other ways to read
                await self._look_early(watched)
                watched.was_read_early = True
        if watched.was_read_early and not step.ours.is_writable:
            return
        if self._move.options.dry_run:
            self._warn(step, "a dry run cannot prove that")
        self._watched.append(watched)

    async def _look_early(self, watched: _Watched) -> None:
        step = watched.step
        baseline = watched.baseline
        async with self._views.look(watched.node) as view:
            baseline.data = await view.data()
            baseline.hashes = await view.hashes(baseline.first_sample())
        if not step.ours.is_writable:
            theirs = await self._their_hashes(step, view, [*baseline.hashes])
            await self._judge_read_only(step, baseline.hashes, theirs)
        elif watched.may_read_target_early:
            await self._compare_running(watched, view)

    async def _note_written(self, watched: _Watched) -> None:
        baseline = watched.baseline
        async with self._views.look(watched.node) as view:
            baseline.written = spread(await view.written())
        if baseline.written and watched.may_read_target_early:
            recent = await self._their_hashes(watched.step, view, baseline.written)
            baseline.their_hashes = recent | baseline.their_hashes

    async def _choose_blocks(self, qemu: Monitor, watched: _Watched) -> None:
        view = self._last_views[watched.node]
        baseline = watched.baseline
        if not watched.was_read_early:
            try:
                baseline.data = await view.data()
            except UNREADABLE:
                baseline.data = [blocks_of(range(view.size_bytes))]
        baseline.written = await highest_written(qemu, watched.node) + baseline.written
        watched.last_sample = baseline.last_sample(await view.written())

    async def _judge_read_only(self, step: Step, ours: Hashes, theirs: Hashes) -> None:
        """Allow for seed images, and for formats that store equal content in different ways."""
        if differing(ours, theirs) and not (step.ours.is_raw and step.theirs.is_raw):
            try:
                ours, theirs = await self._content_hashes(step)
            except UNREADABLE as error:
                if step.ours.format == step.theirs.format and lacks_most_data(ours, theirs):
                    raise _other_data(step) from error
                warn_differing(self._move, step.ours)
                return
        if not differing(ours, theirs):
            self._warn(step, "it is read-only, and only some of its blocks were compared")
        elif await self._would_lose_data(step, ours, theirs):
            raise _other_data(step)
        else:
            warn_differing(self._move, step.ours)

    async def _would_lose_data(self, step: Step, ours: Hashes, theirs: Hashes) -> bool:
        """Judge a read-only image that differs. A backing image may where its overlay hides it."""
        storage = step.ours.storage
        if storage is None or storage.depth == 1:
            return lacks_most_data(ours, theirs)
        if self._paused is None:
            with contextlib.suppress(*UNREADABLE):
                blocks = differing(ours, theirs)
                return await self._views.shows_any(step.disk.node, blocks, storage.depth)
        return is_foreign(ours, theirs)  # only an export shows what is hidden

    async def _content_hashes(self, step: Step) -> tuple[Hashes, Hashes]:
        """Sample a read-only image at both ends as the guest sees it, or raise `CommandError`."""
        storage = step.ours.storage
        if storage is None or storage.content_node is None:
            raise CommandError("QEMU has it open for writing")
        view: AnyView
        async with contextlib.AsyncExitStack() as opened:
            if self._paused is None:
                view = await opened.enter_async_context(self._views.look(storage.content_node))
            else:
                view = await self._views.by_jobs(self._paused, storage.content_node)
            ours = await view.hashes(Baseline(data=await view.data()).first_sample())
        return ours, await self._their_hashes(step, view, [*ours], is_of_content=True)

    async def _compare_running(self, watched: _Watched, view: View) -> None:
        """Refuse only for a block that was flushed, and not written since it was first read."""
        step = watched.step
        ours = watched.baseline.hashes
        watched.baseline.their_hashes = await self._their_hashes(step, view, [*ours])
        suspects = differing(ours, watched.baseline.their_hashes)
        if not suspects:
            return
        await self._views.flush(step.disk.node)
        await asyncio.sleep(_SETTLE_S)
        theirs = await self._their_hashes(step, view, suspects)
        async with self._views.look(watched.node) as later:
            written = await later.written()
            again = await later.hashes([one for one in suspects if not is_among(one, written)])
        if any(again[block] == ours[block] for block in differing(again, theirs)):
            raise _other_data(step)

    async def _compare_paused(self, watched: _Watched, view: AnyView) -> None:
        step = watched.step
        ours = await view.hashes(watched.last_sample)
        theirs = await self._their_hashes(step, view, [*ours])
        if not step.ours.is_writable:
            await self._judge_read_only(step, ours, theirs)
            return
        if suspects := differing(ours, theirs):
            await asyncio.sleep(_SETTLE_S)
            theirs |= await self._their_hashes(step, view, suspects)
            again = await view.hashes(suspects)  # other guests may write a cluster's disk
            if any(again[block] == ours[block] for block in differing(again, theirs)):
                raise _other_data(step)
        if not watched.baseline.proves_sharing(ours, theirs):
            self._warn(step, "the compared blocks are equal, but none was seen to change")

    async def _their_hashes(
        self, step: Step, view: AnyView, blocks: list[int], *, is_of_content: bool = False
    ) -> Hashes:
        """Raise `CommandError` if the waiting QEMU cannot export the image."""
        sample = Sample(
            name=step.theirs.name,
            blocks=blocks,
            end_bytes=view.size_bytes,
            is_of_content=is_of_content,
        )
        reply = from_body(Sampled, await self._tunnel.ask(Message(Verb.SAMPLE, to_body(sample))))
        if reply.obstacle is not None:
            raise CommandError(f"the waiting {reply.obstacle}")
        return reply.hashes

    def _warn(self, step: Step, why: str) -> None:
        warn_unchecked(self._move, step.ours, why)


def _other_data(step: Step) -> MoveError:
    return MoveError(
        f"{step.ours.name} is not shared, as the waiting QEMU reads other data from "
        f"{step.theirs.name}: start it anew, on the same storage as the guest"
    )
