"""Whether applications could use this region: asked by a drill, and kept ready for `readiness`."""

import asyncio
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from connectors.timing import Wakeup, now_s
from schemas.access_errors import KafkaAccessError, UnsupportedApiError
from schemas.errors import LogError
from streams.mirror.cutover.clusters import Clusters
from streams.mirror.cutover.journal import Journal
from streams.mirror.model.group_rows import GroupRow, SyncState
from streams.mirror.model.problems import Cause
from streams.mirror.model.readiness_rows import StandbyPermissions
from streams.mirror.model.topic_rows import TopicRow
from streams.mirror.rights.comparison import Scope, Shortfall, Use, acl_rows, compare_rights
from streams.mirror.rights.policy import Hints, Policy
from streams.mirror.rules.naming import RESERVED
from streams.mirror.rules.rules import Rules

SHOWN: Final = 100  # missing rights in `readiness`; a drill lists all
READ_S: Final = 30.0
RETRY_S: Final = 5.0
DENIED_S: Final = 300.0  # Kafka logs each denial


class _Policies(NamedTuple):
    source: Policy
    target: Policy
    target_topics: frozenset[str]
    hints: Hints


def standby_topics(rows: Iterable[TopicRow], source: str) -> list[TopicRow]:
    """Pick the status rows of the applications' topics for which this region is the standby."""
    return [
        row
        for row in rows
        if row["from"] == source
        and row["cause"] != Cause.PROMOTED
        and not row["topic"].startswith(RESERVED)
    ]


def standby_groups(rows: Iterable[GroupRow], source: str) -> list[GroupRow]:
    """Pick the groups that would fail over to this region."""
    return [row for row in rows if row["home"] == source and row["state"] != SyncState.LEFT_OUT]


def pause_after(error: LogError) -> float:
    """Return how long to wait after `Clusters.policy` has failed."""
    return DENIED_S if isinstance(error.__cause__, KafkaAccessError | UnsupportedApiError) else 0


class StandbyRights:
    """Between drills, it follows the hints of the last one."""

    def __init__(self, clusters: Clusters, rules: Rules, journal: Journal) -> None:
        self.wakeup = Wakeup()  # for a new source
        self._clusters = clusters
        self._rules = rules
        self._hints = journal.hints
        self._policies: dict[str, _Policies | None] = {}  # None: there is nothing to compare
        self._errors: dict[str, str] = {}
        self._due_s: dict[str, float] = {}
        self._compare = lru_cache(maxsize=4)(compare_rights)  # the console asks every 2 s

    async def run(self) -> None:
        """Keep the ACLs recent, until cancelled."""
        while True:
            due = [name for name in self._sources() if now_s() >= self._due_s.get(name, 0)]
            await asyncio.gather(*(self.read(name, self._hints(name)) for name in due))
            await self.wakeup.sleep(RETRY_S)

    async def read(self, source: str, hints: Hints) -> None:
        """Read both clusters. The last answer outlasts an error: a lost source gives no other."""
        clusters, policies, pause_s = self._clusters, None, READ_S
        try:
            target = None if "*" in hints.ignore else await clusters.policy(clusters.region, hints)
            if target is not None and target.is_enforced:
                topics = frozenset(await clusters.logs[clusters.region].list_topics())
                policies = _Policies(await clusters.policy(source, hints), target, topics, hints)
            self._policies[source], self._errors[source] = policies, ""
        except LogError as error:
            self._errors[source], pause_s = str(error), pause_after(error)
        self._due_s[source] = now_s() + pause_s

    def shortfall(
        self, source: str, topics: Sequence[TopicRow], groups: Sequence[GroupRow]
    ) -> Shortfall:
        """Compare as of the last `read`, given `standby_topics` and `standby_groups`."""
        error = self._errors.get(source, "the ACLs have not been read yet")
        if (policies := self._policies.get(source)) is None:
            return Shortfall([], [], [], [error] if error else [])
        names = set()
        for topic, name in ((row["topic"], row["target"]) for row in topics if row["partitions"]):
            names.add((topic, name, Use.ANY if topic == name else Use.READ))
            if topic != name and topic in policies.target_topics:  # producers fail over to it
                names.add((topic, topic, Use.WRITE))
        names.update(
            (self._clusters.prefix_in(source) + entry["topic"], entry["topic"], Use.READ)
            for row in groups
            for entry in row["partitions"]
            if entry["region"] == self._clusters.region
        )
        written = frozenset(
            row["topic"] for row in topics if any(p["offset"] for p in row["partitions"].values())
        )
        scope = Scope(frozenset(names), frozenset(row["group"] for row in groups), written)
        result = self._compare(policies.source, policies.target, scope, policies.hints)
        return result._replace(doubts=[error, *result.doubts]) if error else result

    def rows(
        self, topics: Sequence[TopicRow], groups: Sequence[GroupRow]
    ) -> list[StandbyPermissions]:
        """Return the `rights` of `readiness`, given all topics and groups of the region."""
        rows: list[StandbyPermissions] = []
        for source in sorted(self._sources()):
            if of_source := standby_topics(topics, source):
                shortfall = self.shortfall(source, of_source, standby_groups(groups, source))
                missing = acl_rows(shortfall.missing)
                rows.append(
                    {
                        "from": source,
                        "to": self._clusters.region,
                        "count": len(missing),
                        "missing": missing[:SHOWN],
                        "doubt": "; ".join(shortfall.doubts),
                    }
                )
        return rows

    def _sources(self) -> set[str]:
        return {rule.source for rule in self._rules.all() if not rule.topic.startswith(RESERVED)}
