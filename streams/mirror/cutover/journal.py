"""What `dwcp.settings` keeps of each source's last drill, and of each cutover."""

import contextlib
import json
import secrets
from collections.abc import Awaitable, Callable, Iterator
from typing import Final, cast

from connectors.timing import wall_ms
from schemas.errors import InvalidChangeError
from streams.links.io.queries import Json, QueryError
from streams.mirror.cutover.plan import ENDED, UNDOING, Record, Step
from streams.mirror.inspection.inspector import Inspector
from streams.mirror.model.readiness_rows import LastDrill, RecentCutover
from streams.mirror.protocol import query_kinds
from streams.mirror.rights.policy import Hints
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView

DRILLS: Final = SettingPrefix.MIRROR_DRILL
CUTOVERS: Final = SettingPrefix.MIRROR_CUTOVER
# Apart, because another node may store a step just after an abort.
ABORTS: Final = SettingPrefix.MIRROR_ABORT
ANNOUNCEMENTS: Final = SettingPrefix.MIRROR_ABORT_ANNOUNCED
RECORD_BYTES_MAX: Final = 500_000
SHOWN: Final = 5  # problems of a drill, and cutovers that have ended
ENDED_SHOWN_MS: Final = 86_400_000


class AbortedError(InvalidChangeError):
    """A request belongs to a cutover that another command has aborted."""

    def __init__(self, topic: str) -> None:
        super().__init__("topic", topic, "another command has aborted it")


class Journal:
    """Of one region. Its coroutines raise LogError."""

    def __init__(self, view: SettingsView, inspector: Inspector) -> None:
        self._view = view
        self._drills = view.table(DRILLS)
        self._cutovers = view.table(CUTOVERS)
        self._aborts = view.table(ABORTS)
        self._announcements = view.table(ANNOUNCEMENTS)
        self._inspector = inspector
        inspector.queries.handlers[query_kinds.CUTOVER] = self._answer_cutover

    def drills(self) -> list[LastDrill]:
        """Return the last drill of each source, with its age."""
        return [cast("LastDrill", _aged(drill)) for drill in self._drills.values() if drill]

    def hints(self, source: str) -> Hints:
        """Return what the last drill was told."""
        drill = self._drills.get(source) or {}
        return Hints(*((*drill.get(name, ()),) for name in Hints._fields))

    async def save_drill(self, report: Json, hints: Hints) -> None:
        """Keep the totals of a report."""
        names = ("from", "to", "at_ms", "ok", "lost", "would_skip", "would_repeat")
        totals = {name: report[name] for name in names} | {
            "rights_missing": len(report["missing_rights"]),
            "problems": report["problems"][:SHOWN],
        }
        await self._view.save({DRILLS + report["from"]: totals | hints._asdict()})

    def cutovers(self, source: str) -> dict[str, Record]:
        """Return the last cutover for each topic argument."""
        return {record.topic: record for record in self._records() if record.source == source}

    def recent_cutovers(self) -> list[RecentCutover]:
        """Return those that are unfinished or have just ended, with counts instead of names."""
        records = sorted(self._records(), key=lambda record: -record.at_ms)
        since_ms = wall_ms() - ENDED_SHOWN_MS
        ended = [r for r in records if r.step in ENDED and r.at_ms > since_ms]
        rows = [
            _aged(record.to_json()) | {"topics": len(record.topics), "groups": len(record.groups)}
            for record in (*(r for r in records if r.step not in ENDED), *ended[:SHOWN])
        ]
        return cast("list[RecentCutover]", rows)

    async def save_cutover(self, record: Record, *, is_promoted: bool = False) -> None:
        """Store a cutover's progress; raises InvalidChangeError if it is too large, or aborted."""
        key, fields = f"{record.source}/{record.topic}", record.to_stored() | {"at_ms": wall_ms()}
        if len(json.dumps(fields)) > RECORD_BYTES_MAX:
            remedy = "it selects too many topics and groups: cut over in parts"
            raise InvalidChangeError("topic", record.topic, remedy)
        abort = {ABORTS + key: record.began_ms}
        if record.step in UNDOING:
            await self._view.save(abort | {CUTOVERS + key: fields})
            await self._view.delete(self._announcements_of(record))
            return
        await self._view.save({CUTOVERS + key: fields})
        if not is_promoted and self._announcements_of(record):
            await self._view.save(abort)  # this step is not carried out, so the abort is in time
        if self._is_aborted(record.source, record.topic):
            raise AbortedError(record.topic)

    async def announce_abort(self, record: Record) -> str:
        """Make a cutover's next step fail, unless it is promoted; return the announcement's key."""
        announcement = ANNOUNCEMENTS + secrets.token_hex(8)
        await self._view.save({announcement: _identity(record)})
        return announcement

    async def withdraw_abort(self, announcement: str) -> None:
        """Let a cutover go on, because its abort came too late."""
        await self._view.delete([announcement])

    async def confirm(self, source: str, target: str, topic: str) -> None:
        """Raise AbortedError unless a cutover still runs, as far as its target can be asked."""
        query, reply = {"topic": topic}, {}
        if target == self._inspector.region:
            reply = await self._answer_cutover(source, query)
        else:
            with contextlib.suppress(QueryError):  # the command then undoes its request itself
                reply = await self._inspector.queries.ask(target, query_kinds.CUTOVER, query)
        if reply.get("is_aborted"):
            raise AbortedError(topic)

    async def confirm_named(
        self, cutover: str | None, undo: Callable[[], Awaitable[object]] | None = None
    ) -> None:
        """As `confirm`, if a request names its cutover as `FROM/TO/TOPIC`.

        Call it before a change, and with `undo` after it: an abort may have overtaken the request.
        """
        if cutover:
            source, _, rest = cutover.partition("/")
            target, _, topic = rest.partition("/")
            try:
                await self.confirm(source, target, topic)
            except AbortedError:
                if undo is not None:
                    await undo()
                raise

    async def _answer_cutover(self, peer: str, query: Json) -> Json:
        await self._view.catch_up()
        return {"is_aborted": self._is_aborted(peer, query["topic"])}

    def _announcements_of(self, record: Record) -> list[str]:
        cutover = _identity(record)
        return [ANNOUNCEMENTS + key for key, told in self._announcements.items() if told == cutover]

    def _is_aborted(self, source: str, topic: str) -> bool:
        record = self.cutovers(source).get(topic)
        return record is not None and record.step in UNDOING

    def _records(self) -> Iterator[Record]:
        for key, fields in self._cutovers.items():
            if fields:
                record = Record.from_stored(fields)
                is_aborted = record.began_ms and self._aborts.get(key) == record.began_ms
                if is_aborted and record.step not in UNDOING:
                    record.step = Step.ABORTING
                yield record


def _identity(record: Record) -> str:
    return f"{record.source}/{record.topic}/{record.began_ms}"


def _aged(record: Json) -> Json:
    return record | {"age_s": max(0, wall_ms() - record["at_ms"]) / 1_000}
