"""Regional keys: loaded from the mirror of their log, and merged on the way home.

A key that the survivor already had stays there. A repeated failover merges in what the lost region
has changed since, and creates no key that was deleted or erased meanwhile.

Once the mirror has the merged keys, the survivor's copies are deleted, so the next failover loads
them anew. If two lost regions use a key-space, each gets back only the keys that it had.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final, NamedTuple

from dwcp.client.key_dump import is_same_value
from dwcp.client.recovery.key_merge import (
    ABSENT,
    Base,
    Claim,
    KeyNotes,
    Snapshot,
    Verdict,
    digest_of,
    judge,
    space_of,
)
from dwcp.client.recovery.record import Record, RegionNode
from dwcp.client.recovery.region_keys import Change, change_keys, read_dump, services_keys
from dwcp.client.recovery.report import Advice, KeyConflict, Outcome, PartReport
from dwcp.client.stranded import Json, save_lines
from schemas.errors import NodeError
from schemas.wording import counted
from streams.federation.failovers import PartName, Stage
from streams.topics import LOG

POLL_S: Final = 1.0
_SPACES_NAMED: Final = 10


class KeyChoice(NamedTuple):
    """The region whose value holds where the operator has to choose, for a key or glob."""

    pattern: str
    region: str


def _selects(pattern: str, key: str) -> bool:
    return key == pattern or fnmatchcase(key, pattern)


class _KeyMove:
    """What both directions share: the notes, both regions' keys, and a verdict for each."""

    def __init__(self, record: Record, choices: Sequence[KeyChoice]) -> None:
        self.report = PartReport()
        self.is_due = False
        self._record = record
        self._survivor = record.survivor
        self._choices = choices
        self._notes = KeyNotes()
        self._home = self._away = Snapshot([], {})
        self._verdicts: dict[str, Verdict] = {}

    async def _read(self, node: RegionNode, source: str = "") -> Snapshot:
        return services_keys(await read_dump(node.url, node.access, source))

    async def _read_away(self) -> None:
        notes, node = self._notes, self._survivor
        indexes = notes.away_indexes if notes.is_loading else ()
        self._away = services_keys(await read_dump(node.url, node.access, ended_after=indexes))
        notes.settle(self._away)

    async def _is_mirrored(self) -> bool:
        rules = (await self._survivor.mirror_rules())["rules"]
        return any((rule["from"], rule["topic"]) == (self._record.lost, LOG) for rule in rules)

    async def _save(self, stage: Stage) -> None:
        await self._record.save(PartName.KEYS, stage, self._notes.rows(), len(self._notes.bases))

    def _judge(self, keys: Iterable[str]) -> dict[str, Verdict]:
        is_continued = self._notes.continues(self._home)
        is_clearing = self._record.stage(PartName.KEYS) is Stage.CLEARING
        has_log, moved = self._away.continues(self._notes.away_logs), self._away.moved_spaces
        return {
            key: judge(
                self._notes.of(key),
                self._home.get(key),
                self._away.get(key),
                is_continued=is_continued,
                is_clearing=is_clearing,
                is_away_continued=has_log and space_of(key) not in moved,
            )
            for key in sorted(keys)
        }

    def _chosen(self, key: str) -> str | None:
        return next((c.region for c in reversed(self._choices) if _selects(c.pattern, key)), None)

    def _apply_choices(self) -> None:
        """Settle the conflicts for which the operator has chosen, and refuse the others."""
        lost, survivor = self._record.lost, self._survivor.region
        self.report.conflicts = []
        for key in self._with(Verdict.CONFLICT):
            values = {lost: self._home.get(key).value, survivor: self._away.get(key).value}
            kept = self._chosen(key)
            self.report.conflicts.append(KeyConflict(key=key, values=values, kept=kept))
            if kept is not None:
                self._verdicts[key] = Verdict.HOME if kept == lost else Verdict.AWAY
        if open_keys := self._with(Verdict.CONFLICT):
            self.report.demand_choice(
                f"choose a value for {counted(len(open_keys), 'key')}: add `--keep KEY=REGION`, "
                f"or for all of them `--keep {lost}` or `--keep {survivor}`"
            )

    def _with(self, verdict: Verdict) -> list[str]:
        return [key for key in self._verdicts if self._verdicts[key] is verdict]

    def _refuse_keys(self, causes: Mapping[str, str]) -> None:
        self.report.refuse(*(f"{key}: {cause}" for key, cause in sorted(causes.items())))

    def _is_own(self, key: str) -> bool:
        base = self._notes.of(key)
        return base is not None and base.claim.is_own


class KeysFailover(_KeyMove):
    """Loads the lost region's keys. It leaves a key alone that the survivor has changed since."""

    def __init__(self, record: Record, choices: Sequence[KeyChoice], *, is_answering: bool) -> None:
        super().__init__(record, choices)
        self._is_answering = is_answering

    async def plan(self) -> None:
        """See `PartMove`."""
        record, report, lost = self._record, self.report, self._record.lost
        if record.stage(PartName.KEYS) is Stage.TAKEN and await self._is_finished():
            report.outcome = Outcome.FINISHED_EARLIER
            report.summary = counted(record.stored.parts[PartName.KEYS].count, "key")
            return
        self._home = await self._read(self._survivor, lost)
        if not any(group["index"] for group in self._home.groups):
            if await self._is_mirrored():
                report.refuse(f"{lost}.{LOG} is empty or missing: see `dwcp mirror status`")
            elif self._home.groups or (await self._read(self._survivor)).groups:
                report.notes.append(f"{LOG} is not mirrored, so any keys of {lost} stay there")
            return
        self._notes = KeyNotes.from_rows(await record.rows(PartName.KEYS))
        await self._read_away()
        copies = (key for key in self._away.keys if self._notes.of(key))
        self._verdicts = self._judge({*self._home.keys, *copies})
        for key, verdict in self._verdicts.items():
            base = self._notes.of(key)
            if base is not None and base.claim is Claim.RIVAL and verdict is not Verdict.EQUAL:
                self._verdicts[key] = Verdict.CONFLICT
            elif base is not None and base.claim is Claim.KEPT and verdict is not Verdict.EQUAL:
                self._verdicts[key] = Verdict.AWAY
        self._apply_choices()
        self._refuse_keys(await self._write(is_dry_run=True))
        report.counts = {"loaded": len(self._with(Verdict.HOME))}
        report.summary = counted(len(self._home.keys), "key")
        report.at_risk = [self._staleness()]
        self.is_due = True

    async def run(self) -> None:
        """See `PartMove`."""
        notes, home, before = self._notes, self._home, self._away
        spaces = {*map(space_of, home.keys)} - {*map(space_of, before.keys)}
        notes.spaces.update(map(digest_of, spaces))
        notes.away_indexes = [group["index"] for group in before.groups]
        notes.away_logs = before.logs
        if notes.continues(home):
            notes.note_home(home)
            notes.note_deletes([*home.keys, *before.keys])
        for key in self._verdicts:
            self._announce(key)
        await self._save(Stage.TAKING)
        await self._share_spaces()
        refused = await self._write(is_dry_run=False)
        self._refuse_keys(refused)
        self._away = await self._read(self._survivor)
        for key in self._with(Verdict.HOME):
            if key not in refused:
                self._confirm(key)
        if notes.is_loading:  # refused keys
            await self._read_away()
        notes.away_logs = self._away.logs
        await self._save(Stage.TAKING if self.report.problems else Stage.TAKEN)

    async def _is_finished(self) -> bool:
        """A region may have come back, written, and been lost again without a failback."""
        lost, count = self._record.lost, 0
        with contextlib.suppress(NodeError):  # a finished part needs no mirror
            notes = KeyNotes.from_rows(await self._record.rows(PartName.KEYS))
            home = await self._read(self._survivor, lost)
            if any(group["index"] for group in home.groups):
                count = notes.count_changes(home)
        if count and self._is_answering:
            self.report.at_risk.append(
                f"{lost} has changed {counted(count, 'key')} that this failover did not load. "
                f"`dwcp failback` merges them, and `dwcp kv dump --source {lost}` shows them"
            )
        return self._is_answering or not count

    async def _share_spaces(self) -> None:
        """If two lost regions use a key-space, nothing tells whose a new key in it is."""
        spaces = {digest_of(space_of(key)) for key in self._home.keys}
        for other in await self._record.others(PartName.KEYS):
            notes = KeyNotes.from_rows(await other.rows(PartName.KEYS))
            if notes.spaces & spaces:
                notes.spaces -= spaces
                part = other.stored.parts[PartName.KEYS]
                await other.save(PartName.KEYS, part.stage, notes.rows(), part.count)

    def _announce(self, key: str) -> None:
        """Note what holds before the load, so that a repeat can tell its traces from others."""
        verdict, base = self._verdicts[key], self._notes.of(key)
        home, away = self._home.get(key), self._away.get(key)
        is_own = base.claim.is_own if base else away is not ABSENT
        if verdict is Verdict.EQUAL:
            claim = Claim.SHARED if is_own else Claim.COPY
            self._notes.note(key, Base(claim, home.version, away.version))
        elif verdict is Verdict.HOME and away is ABSENT:
            self._notes.note(key, Base(Claim.LOADING, home.version, None))
        elif base is None or base.claim is Claim.RIVAL:
            claim = Claim.KEPT if verdict is Verdict.AWAY else Claim.RIVAL
            self._notes.note(key, Base(claim, home.version, base.away if base else away.version))
        elif verdict is Verdict.AWAY and not is_own:
            self._notes.note(key, Base(Claim.COPY, home.version, None))

    def _confirm(self, key: str) -> None:
        home, away = self._home.get(key), self._away.get(key)
        version = away.version if is_same_value(home.value, away.value) else None
        claim = Claim.SHARED if self._is_own(key) else Claim.COPY
        self._notes.note(key, Base(claim, home.version, version))

    async def _write(self, *, is_dry_run: bool) -> dict[str, str]:
        """Return the refused keys. To keep the survivor's side of one is to do without it."""
        node, keys = self._survivor, self._with(Verdict.HOME)
        changes = {key: Change(self._away.get(key), self._home.get(key).value) for key in keys}
        refused = await change_keys(node.url, node.access, changes, is_dry_run=is_dry_run)
        for key in [key for key in refused if self._chosen(key) == node.region]:
            self.report.notes.append(f"{key} is left out: {refused.pop(key)}")
            del self._verdicts[key]
        return refused

    def _staleness(self) -> str:
        times_ms = [group["last_ms"] for group in self._home.groups]
        if None in times_ms:
            return "the mirror holds only a snapshot, so any later changes are missing"
        last = datetime.fromtimestamp(min(ms or 0 for ms in times_ms) / 1_000, UTC)
        return (
            f"changes after {last:%Y-%m-%d %H:%M:%S} UTC may be missing; locks are not taken over"
        )


class KeysFailback(_KeyMove):
    """Merges the keys at home, and deletes their copies. With a conflict it changes no key.

    Args:
        brought: Globs of further keys that are to come home.
        file: Where to save the changes that never left home.
    """

    def __init__(
        self,
        record: Record,
        home: RegionNode,
        choices: Sequence[KeyChoice],
        *,
        brought: Sequence[str],
        file: Path | None,
        wait_s: float,
    ) -> None:
        super().__init__(record, choices)
        self.is_home = False
        self._home_node = home
        self._brought = brought
        self._file = file
        self._wait_s = wait_s
        self._of_others: set[str] = set()  # digests of keys that other lost regions have, too

    async def plan(self) -> None:
        """See `PartMove`."""
        record = self._record
        if record.stage(PartName.KEYS) is Stage.RETURNED:
            self.report.outcome = Outcome.FINISHED_EARLIER
            self.report.notes += self._early_return()
        if not record.is_open(PartName.KEYS):
            return
        self._notes = KeyNotes.from_rows(await record.rows(PartName.KEYS))
        await self._compare()
        self.report.notes += self._doubts()
        staying = sorted({space_of(key) for key in self._away.keys if key not in self._verdicts})
        if staying:
            spaces = ", ".join(staying[:_SPACES_NAMED]) + ", ..." * (len(staying) > _SPACES_NAMED)
            self.report.notes.append(
                f"other keys of {spaces} stay in {self._survivor.region}; --bring takes them along"
            )
        self._refuse_keys(await self._write(is_dry_run=True))
        self.is_due = not self.report.problems

    async def run(self) -> None:
        """See `PartMove`. The parts before it may have taken long, so it compares again."""
        report, notes = self.report, self._notes
        await self._compare()
        if report.problems:
            return
        if self._record.stage(PartName.KEYS) is not Stage.CLEARING:
            # If a new key is deleted after it was brought home, a repeat must still know of it.
            for key in self._with(Verdict.AWAY):
                notes.bases.setdefault(digest_of(key), Base(Claim.COPY, 0, None))
            await self._save(Stage.RETURNING)
        self._refuse_keys(await self._write(is_dry_run=False))
        if report.problems:
            return
        self._home = await self._read(self._home_node)
        await self._await_mirror()
        merged = self._away
        await self._read_away()
        self.is_home = all(merged.get(key) == self._away.get(key) for key in self._moving(merged))
        if not self.is_home:
            report.refuse(self._still_written())
        if not report.problems:
            await self._clear()

    def single_commands(self) -> Advice:
        """See `PartReturn`."""
        survivor, home = self._survivor, self._home_node
        purpose = (
            f"Or, to copy the keys alone. Remove the lines of those that stay in {survivor.region} "
            "before the load, which overwrites no key, and names those that differ"
        )
        dump = f"dwcp kv dump {survivor.option} > keys.jsonl"
        return Advice(purpose=purpose, commands=[dump, f"dwcp kv load keys.jsonl {home.option}"])

    def _early_return(self) -> list[str]:
        """A record of 0.7.0 may have the keys at home, while the topics and services are not."""
        if not self._record.is_open(PartName.TOPICS):
            return []
        survivor = self._survivor
        note = (
            f"they came home before the topics, so keys that were written in {survivor.region} "
            f"since stay there: see `dwcp kv dump {survivor.option}`"
        )
        return [note]

    def _doubts(self) -> Iterator[str]:
        """Say where an absent key does not count as deleted."""
        notes, survivor = self._notes, self._survivor.region
        text = f"has lost or recreated {LOG}, so a missing key counts as lost"
        if not notes.continues(self._home):
            yield f"{self._record.lost} {text}"
        if not self._away.continues(notes.away_logs):
            yield f"{survivor} {text}"
        for space in sorted(self._away.moved_spaces.intersection(map(space_of, self._verdicts))):
            yield f"{space} is not regional in {survivor}, so its changes there do not come home"

    async def _compare(self) -> None:
        report, lost = self.report, self._record.lost
        for other in await self._record.others(PartName.KEYS):
            self._of_others.update(KeyNotes.from_rows(await other.rows(PartName.KEYS)).bases)
        self._home = await self._read(self._home_node)
        await self._read_away()
        self._verdicts = self._judge(self._moving(self._home))
        stranded = [
            key for key in sorted({*self._home.keys, *self._verdicts}) if self._differs(key)
        ]
        is_first = self._record.stage(PartName.KEYS) is not Stage.CLEARING
        if self._file is not None and is_first and stranded:
            report.file = str(await save_lines(self._lines(stranded), self._file, "--stranded-dir"))
        self._apply_choices()
        brought = self._with(Verdict.AWAY)
        deleted = sum(key not in self._away.keys for key in brought)
        report.counts = {
            "written": len(brought) - deleted,
            "deleted": deleted,
            "stranded": len(stranded) * is_first,
        }
        report.summary = (
            f"{counted(len(self._verdicts), 'key')}; {len(brought) - deleted:,} to write in "
            f"{lost}, {deleted:,} to delete, and {len(stranded) * is_first:,} stranded there"
        )

    def _moving(self, other: Snapshot) -> set[str]:
        """Return the noted keys, and the survivor's new ones in the key-spaces that it took."""
        noted = (key for key in (*other.keys, *self._away.keys) if self._notes.of(key))
        return {*noted, *filter(self._is_brought, self._away.keys)}

    def _is_brought(self, key: str) -> bool:
        is_taken = digest_of(space_of(key)) in self._notes.spaces
        return is_taken or any(_selects(pattern, key) for pattern in self._brought)

    def _differs(self, key: str) -> bool:
        """Tell whether a key has a change that never left home."""
        base = self._notes.of(key)
        has_changed = self._home.get(key).version != (base.home if base else 0)
        return has_changed and self._verdicts.get(key) is not Verdict.EQUAL

    async def _lines(self, keys: Sequence[str]) -> AsyncIterator[Json]:
        for key in keys:
            yield {"key": key, **self._home.get(key)._asdict()}

    async def _write(self, *, is_dry_run: bool) -> dict[str, str]:
        node, keys = self._home_node, self._with(Verdict.AWAY)
        if restricted := [key for key in keys if self._is_restricted(key)]:
            text = f"the residency rules of {self._survivor.region} keep it from {node.region}"
            return dict.fromkeys(restricted, text)
        changes = {key: Change(self._home.get(key), self._away.get(key).value) for key in keys}
        return await change_keys(node.url, node.access, changes, is_dry_run=is_dry_run)

    def _is_restricted(self, key: str) -> bool:
        regions = self._away.allowed_regions.get(key.partition("/")[0])
        return key in self._away.keys and regions is not None and self._record.lost not in regions

    async def _await_mirror(self) -> None:
        """Until the mirror has the merge, the copies are all that a second loss would leave."""
        lost, survivor = self._record.lost, self._survivor.region
        clock = asyncio.get_running_loop().time
        deadline_s = clock() + self._wait_s
        while await self._is_mirrored():
            copy = (await self._read(self._survivor, lost)).groups
            pairs = [*zip(copy, self._home.groups, strict=False)]
            if any(theirs["epoch_us"] != ours["epoch_us"] for theirs, ours in pairs):
                self.report.notes.append(f"{survivor} still has the former {LOG}: mirror it anew")
                return
            if pairs and all(theirs["index"] >= ours["index"] for theirs, ours in pairs):
                return
            if clock() >= deadline_s:
                text = f"the mirror of {LOG} in {survivor} lacks the merged keys"
                self.report.refuse(f"{text}, so their copies stay: see `dwcp mirror status`")
                return
            await asyncio.sleep(POLL_S)

    async def _clear(self) -> None:
        notes, node = self._notes, self._survivor
        for key in self._verdicts:
            base = notes.of(key)
            claim = base.claim if base and base.claim.is_own else Claim.COPY
            notes.note(key, Base(claim, self._home.get(key).version, self._away.get(key).version))
        notes.note_home(self._home)
        notes.away_logs = self._away.logs
        await self._save(Stage.CLEARING)
        copies = {key: Change(self._away.get(key), None) for key in self._copies()}
        await change_keys(node.url, node.access, copies)
        await self._read_away()
        if self._copies():
            self.is_home = False
            self.report.refuse(self._still_written())
        else:
            await self._record.advance(PartName.KEYS, Stage.RETURNED)

    def _copies(self) -> list[str]:
        keys = (key for key in self._moving(self._away) if digest_of(key) not in self._of_others)
        return [key for key in keys if not self._is_own(key)]

    def _still_written(self) -> str:
        return f"a service still writes these keys in {self._survivor.region}: stop it"
