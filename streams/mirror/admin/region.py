"""The mirror of a whole region, as one of its nodes sees it by asking the others."""

import asyncio
from collections.abc import Sequence
from typing import Protocol

from schemas.errors import InvalidChangeError
from streams.links.io.queries import Json
from streams.mirror.groups.homes import Homes
from streams.mirror.mirror import Mirror
from streams.mirror.model.copy_status import joined_rows
from streams.mirror.model.group_rows import GroupOffsets, GroupRow, GroupSurvey
from streams.mirror.model.topic_rows import TopicRow
from streams.mirror.offset_sync.reports import group_key, joined_groups, sync_state
from streams.mirror.rights.policy import Hints
from streams.mirror.status.directions import opposite_topics

Replies = tuple[list[Json], list[str]]
"""The answers of nodes, and the names of those that gave none."""


class MirrorSiblings(Protocol):
    """The region's other nodes that run the mirror. One that refuses counts as silent."""

    async def statuses(self) -> Replies:
        """Ask each for the status of its own partitions."""

    async def sync_groups(self, patterns: Sequence[str], *, check: bool, commit: bool) -> Replies:
        """Have each run `MirrorRegion.own_groups`."""

    async def settle(self, source: str) -> Replies:
        """Have each run `Settler.settle`."""


def surveyed_groups(
    answers: list[list[GroupOffsets]], silent: list[str], region: str
) -> list[GroupRow]:
    """Join the rows of a region's nodes and add each group's state; `silent` nodes gave none."""
    rows = joined_groups(answers, region)
    for row in rows:
        if silent:
            row["error"] = f"node {', '.join(silent)} of {region} does not answer"
        elif row.get("partition_count", 0) > len(row["partitions"]):
            row["error"] = row["error"] or "a rebalance is moving its partitions: try again"
    return [{**row, **sync_state(row, region)} for row in rows]


class MirrorRegion:
    """This node's mirror together with its siblings. A silent node never counts as agreeing."""

    def __init__(self, mirror: Mirror, siblings: MirrorSiblings) -> None:
        self.mirror = mirror
        self.name = mirror.settings.region
        self.cutover_turn = asyncio.Lock()  # a step reads its record, and then stores it
        self.siblings = siblings

    def require_own(self, target: object) -> None:
        """Raise InvalidChangeError if a request is meant for another region."""
        if target != self.name:
            remedy = f"this node is in {self.name}: run the command in that region, or give --url"
            raise InvalidChangeError("to", target, remedy)

    def require_source(self, source: str, *, may_be_unlinked: bool = False) -> None:
        """Raise InvalidChangeError unless this is another region that we know."""
        unlinked = self.mirror.federation() if may_be_unlinked else ()
        known = sorted({*self.mirror.regions, *unlinked} - {self.name})
        if source not in known:
            remedy = (
                f"name a region that is mirrored to here: {', '.join(known) or 'there is none'}"
            )
            raise InvalidChangeError("from", source, remedy)

    def require_region(self, field: str, region: str) -> None:
        """Raise InvalidChangeError unless this is our region or a linked one."""
        if region not in self.mirror.regions:
            known = ", ".join(sorted(self.mirror.regions))
            raise InvalidChangeError(field, region, f"no such region; known: {known}")

    def checked(self, hints: Hints) -> Hints:
        """Return hints, unless they name an unknown region or contradict themselves."""
        for region in hints.closed:
            self.require_region("closed", region)
        for region in hints.open:
            self.require_region("open", region)
            if region in hints.closed:
                raise InvalidChangeError("open", region, "name it as open or as closed, not both")
        return hints

    async def current_homes(self) -> Homes:
        """A command must count on from the last move, which this node may not have read yet."""
        await self.mirror.stored_homes.read()
        return self.mirror.homes

    async def topics(self) -> list[TopicRow]:
        """Return what all nodes know of each topic; a silent node's partitions are unreported."""
        statuses, _ = await self.siblings.statuses()
        return self.joined_topics(statuses)

    def joined_topics(self, statuses: Sequence[Json]) -> list[TopicRow]:
        """As `topics`, given the statuses of the siblings."""
        theirs = [status["topics"] for status in statuses]
        return joined_rows([self.mirror.to_json(), *theirs], self.mirror.status.expected_rows())

    def takes_only_own_topics(self, source: str, rows: Sequence[TopicRow]) -> bool:
        """Tell whether a region sends just state or DWCP's topics here, such as service logs.

        One that gets users' topics from here does not count, and one without rules counts only if
        none is mirrored from or to here. Otherwise its name is probably a slip, and success would
        have the operator start producers.
        """
        if opposite_topics(rows, source, self.name):
            return False
        rules = self.mirror.rules.all()  # a sibling's file may select more, which the rows show
        senders = {row["from"] for row in rows if not row["topic"].startswith("dwcp.")}
        senders.update(
            rule.source for rule in rules if rule.same_name or not rule.topic.startswith("dwcp.")
        )
        if any(rule.source == source for rule in rules):  # they outlast an eviction
            return source not in senders
        others = {*self.mirror.regions, *self.mirror.federation()} - {self.name}
        return source in others and not senders

    async def groups(self) -> list[GroupRow]:
        """Return all groups after a round of the sync on all nodes."""
        return (await self.survey(["*"], check=False))["groups"]

    async def survey(
        self, patterns: Sequence[str], *, check: bool, commit: bool = False
    ) -> GroupSurvey:
        """Sync now on all nodes; return their rows, and who did not answer."""
        ours, (answers, silent) = await asyncio.gather(
            self.own_groups(patterns, check=check, commit=commit),
            self.siblings.sync_groups(patterns, check=check, commit=commit),
        )
        theirs = [answer["groups"] for answer in answers]
        rows = surveyed_groups([ours, *theirs], silent, self.name)
        slots = self.mirror.slots.union(*(answer["slots"] for answer in answers))
        return {"groups": rows, "slots": sorted(slots), "silent": silent}

    async def own_groups(self, patterns: Sequence[str], **options: bool) -> list[GroupOffsets]:
        """Ask for all patterns at once, so that they share a round of this node's sync."""
        answers = await asyncio.gather(
            *(self.mirror.group_sync.rows(text, **options) for text in patterns)
        )
        return [*{group_key(row): row for rows in answers for row in rows}.values()]

    async def settle(self, source: str) -> None:
        """See `Settler.settle_region`."""

        async def ask_others() -> bool:
            _, silent = await self.siblings.settle(source)
            return not silent

        await self.mirror.settler.settle_region(source, ask_others)
