"""Checks, through both QEMUs, the disks that are not copied because they seem to be shared.

A sample at the start finds an empty or foreign disk. The blocks that the guest writes from then on
are compared in its pause, which finds a clone. `model/sharing.py` says what counts as proof.
"""

import asyncio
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
    differing,
    is_among,
    lacks_most_data,
    spread,
)
from streams.move.source.agreement import warn_differing, warn_unchecked
from streams.move.source.views import View, Views
from streams.move.status import MoveStatus

_SETTLE_S: Final = 0.25  # for writes under way to reach the storage


@dataclass
class _Watched:
    step: Step
    node: str
    baseline: Baseline = field(default_factory=Baseline)
    last_sample: list[int] = field(default_factory=list)


class SharedDisks:
    """Those of one move. The methods come in this order, and raise `MoveError` to refuse it."""

    def __init__(self, move: MoveStatus, path: Path, tunnel: Tunnel, journal: Journal) -> None:
        self._move = move
        self._tunnel = tunnel
        self._journal = journal
        self._views = Views(move.id, path)
        self._watched: list[_Watched] = []
        self._last_views: list[View] = []
        self._looks_early = True
        self._migrates_bitmaps = False

    async def sample(self, steps: Sequence[Step], ours: Survey) -> None:
        """Compare what can be compared while the guest runs, and begin to track its writes."""
        self._looks_early = not ours.has_fragile_exports
        self._migrates_bitmaps = ours.migrates_bitmaps
        nodes = set()
        for step in steps:
            storage = step.ours.storage
            if storage is None or step.theirs.storage is None:
                self._warn(step, "a node is too old to read it through QEMU, or lacks its driver")
            elif not ours.may_export_paused(step.disk):
                self._warn(step, "a QEMU before 9.0 with I/O threads cannot export it safely")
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
        """Hash blocks that the guest has written, as it is likely to change them again."""
        if self._watched and self._looks_early:
            await asyncio.sleep(_SETTLE_S)
            for watched in self._watched:
                async with self._views.look(watched.node) as view:
                    recent = await view.hashes(spread(await view.written()))
                watched.baseline.hashes = recent | watched.baseline.hashes
        if self._migrates_bitmaps and self._journal.note.has_views:  # QEMU would fail on ours
            await self._views.stop_tracking()

    async def open_paused(self, qemu: Monitor) -> None:
        """Export the disks and choose their blocks, before QEMU lets go of them.

        Later, an export would take them back, and QEMU answers nothing but reads.
        """
        if not self._watched:
            return
        try:
            self._last_views = await self._views.open(qemu, [one.node for one in self._watched])
        except CommandError as error:
            for watched in self._watched:
                self._warn(watched.step, str(error))
            self._watched.clear()
        for watched, view in zip(self._watched, self._last_views, strict=True):
            if not self._looks_early:
                watched.baseline.data = await view.data()
            watched.last_sample = watched.baseline.last_sample(await view.written())

    async def compare_paused(self) -> None:
        """Compare the written blocks, once QEMU has flushed its disks and let go of them."""
        for watched, view in zip(self._watched, self._last_views, strict=True):
            try:
                await self._compare_paused(watched, view)
            except CommandError as error:
                self._warn(watched.step, str(error))
        await self._views.close()

    async def _sample(self, watched: _Watched) -> None:
        step = watched.step
        if step.ours.is_writable:
            await self._views.track(watched.node)
        if self._looks_early:
            await self._look_early(watched)
            if not step.ours.is_writable:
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
            self._judge_read_only(step, baseline.hashes, theirs)
        elif step.theirs.storage is not None and not step.theirs.storage.may_cache:
            await self._compare_running(watched, view)

    def _judge_read_only(self, step: Step, ours: Hashes, theirs: Hashes) -> None:
        """Allow for seed images, and for formats that store equal content in different ways."""
        is_one_format = step.ours.format == step.theirs.format
        is_raw_base = step.ours.is_raw and step.ours is not step.disk.images[0]
        if not differing(ours, theirs):
            self._warn(step, "it is read-only, and only some of its blocks were compared")
        elif is_one_format and (is_raw_base or lacks_most_data(ours, theirs)):
            raise _other_data(step)
        else:
            warn_differing(self._move, step.ours)

    async def _compare_running(self, watched: _Watched, view: View) -> None:
        """Refuse only for a block that was flushed, and not written since it was first read."""
        step = watched.step
        ours = watched.baseline.hashes
        suspects = differing(ours, await self._their_hashes(step, view, [*ours]))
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

    async def _compare_paused(self, watched: _Watched, view: View) -> None:
        step = watched.step
        ours = await view.hashes(watched.last_sample)
        theirs = await self._their_hashes(step, view, [*ours])
        if not step.ours.is_writable:
            self._judge_read_only(step, ours, theirs)
            return
        if suspects := differing(ours, theirs):
            await asyncio.sleep(_SETTLE_S)
            theirs |= await self._their_hashes(step, view, suspects)
            again = await view.hashes(suspects)  # other guests may write a cluster's disk
            if any(again[block] == ours[block] for block in differing(again, theirs)):
                raise _other_data(step)
        if not watched.baseline.proves_sharing(ours, theirs):
            self._warn(step, "the compared blocks are equal, but none was seen to change")

    async def _their_hashes(self, step: Step, view: View, blocks: list[int]) -> Hashes:
        """Raise `CommandError` if the waiting QEMU cannot export the image."""
        sample = Sample(name=step.theirs.name, blocks=blocks, end_bytes=view.size_bytes)
        reply = from_body(Sampled, await self._tunnel.ask(Message(Verb.SAMPLE, to_body(sample))))
        if reply.obstacle is not None:
            raise CommandError(f"the waiting {reply.obstacle}")
        return reply.hashes

    def _warn(self, step: Step, why: str) -> None:
        warn_unchecked(self._move, step.ours, why)


def _other_data(step: Step) -> MoveError:
    return MoveError(
        f"{step.ours.name} is not shared, as the waiting QEMU reads other data from "
        f"{step.theirs.name}: let both reach the same storage"
    )
