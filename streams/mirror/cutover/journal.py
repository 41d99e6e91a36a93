"""What `dwcp.settings` keeps of each source's last drill, and of each cutover."""

import json
from enum import StrEnum
from typing import Final

from schemas.errors import InvalidChangeError
from streams.mirror.model.timing import wall_ms
from streams.mirror.protocol.queries import Json
from streams.mirror.rights.policy import Hints
from streams.settings_topic import SettingsView

DRILLS: Final = "mirror-drill/"
CUTOVERS: Final = "mirror-cutover/"
RECORD_BYTES_MAX: Final = 500_000
SHOWN: Final = 5  # problems of a drill, and cutovers that have ended
ENDED_SHOWN_MS: Final = 86_400_000


class Step(StrEnum):
    """Where a cutover is, in order."""

    FENCE = "fence"
    TRANSACTIONS = "transactions"
    CONSUMERS = "consumers"
    DRAIN = "drain"
    GROUPS = "groups"
    PROMOTE = "promote"
    GRANT = "grant"
    REVERSE = "reverse"
    DONE = "done"
    ABORTING = "aborting"
    ABORTED = "aborted"


ENDED: Final = (Step.DONE, Step.ABORTED)


def hints_of(fields: Json) -> Hints:
    """Pick the hints from a request or a record."""
    return Hints(*((*fields.get(name, ()),) for name in Hints._fields))


class Journal:
    """Of one region. Its coroutines raise LogError."""

    def __init__(self, view: SettingsView) -> None:
        self._view = view
        self._drills = view.table(DRILLS)
        self._cutovers = view.table(CUTOVERS)

    def drills(self) -> list[Json]:
        """Return the last drill of each source, with its age."""
        return [_aged(drill) for drill in self._drills.values() if drill]

    def hints(self, source: str) -> Hints:
        """Return what the last drill was told."""
        return hints_of(self._drills.get(source) or {})

    async def save_drill(self, report: Json, hints: Hints) -> None:
        """Keep the totals of a report."""
        names = ("from", "to", "at_ms", "ok", "lost", "would_skip", "would_repeat")
        totals = {name: report[name] for name in names} | {
            "rights_missing": len(report["missing_rights"]),
            "problems": report["problems"][:SHOWN],
        }
        await self._view.save({DRILLS + report["from"]: totals | hints._asdict()})

    def cutovers(self, source: str) -> dict[str, Json]:
        """Return the last cutover for each topic argument."""
        records = filter(None, self._cutovers.values())
        return {record["topic"]: record for record in records if record["from"] == source}

    def recent_cutovers(self) -> list[Json]:
        """Return those that are unfinished or have just ended, with counts instead of names."""
        records = sorted(filter(None, self._cutovers.values()), key=lambda r: -r["at_ms"])
        since_ms = wall_ms() - ENDED_SHOWN_MS
        ended = [r for r in records if r["step"] in ENDED and r["at_ms"] > since_ms]
        return [
            _aged(record) | {"topics": len(record["topics"]), "groups": len(record["groups"])}
            for record in (*(r for r in records if r["step"] not in ENDED), *ended[:SHOWN])
        ]

    async def save_cutover(self, record: Json) -> None:
        """Store a cutover's progress; raises InvalidChangeError if it is too large."""
        if len(json.dumps(record)) > RECORD_BYTES_MAX:
            remedy = "it selects too many topics and groups: cut over in parts"
            raise InvalidChangeError("topic", record["topic"], remedy)
        key = f"{CUTOVERS}{record['from']}/{record['topic']}"
        await self._view.save({key: record | {"at_ms": wall_ms()}})


def _aged(record: Json) -> Json:
    return record | {"age_s": max(0, wall_ms() - record["at_ms"]) / 1_000}
