"""What other regions report about the consumer groups that are at home there.

Current nodes are queried. Nodes of release 0.1.0 push bare offsets, each for the slots it holds.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from typing import Final

from connectors.timing import now_s
from schemas.registry import Record
from streams.links.io.queries import Json, Queries
from streams.mirror.groups.home_positions import HomeGroup, HomePosition, merge_replies
from streams.mirror.groups.homes import matches
from streams.mirror.model.origin import Origin
from streams.mirror.protocol.messages import SourceNode
from streams.mirror.sharing.workload import Workload
from streams.ownership.assignment import Share

ANSWER_S: Final = 10.0

_Report = dict[str, HomeGroup]


class RemoteGroups:
    """The last reports, which outlive the link for a forced failover.

    Attributes:
        silent: Regions that did not answer when they were last asked.
        answered_s: When each region last reported all its groups.
        pushing_nodes: Linked ones, by the function that asks each for its present offsets.
    """

    def __init__(self, queries: Queries, workload: Workload) -> None:
        self.silent: set[str] = set()
        self.answered_s: dict[str, float] = {}
        self.pushing_nodes: dict[Callable[[], Awaitable[None]], SourceNode] = {}
        self._lacking_a_share: set[str] = set()  # regions
        self._queries = queries
        self._workload = workload
        self._pushed: defaultdict[str, dict[str, HomeGroup]] = defaultdict(dict)
        self._groups: defaultdict[str, dict[str, HomeGroup]] = defaultdict(dict)
        self._replies: defaultdict[str, dict[str, _Report]] = defaultdict(dict)  # by version

    def on_pushed(self, region: str, slots: Collection[int], groups: Iterable[Record]) -> None:
        """Take `MirrorGroup` records; each replaces the group's offsets in these slots."""
        for record in groups:
            before = self._pushed[region].get(record["group"], HomeGroup(has_members=False))
            positions = {
                origin: position
                for origin, position in before.positions.items()
                if self._workload.duty.slot_of(origin.partition) not in slots
            }
            for entry in record["offsets"]:
                origin = Origin(entry["region"], entry["topic"], entry["partition"])
                positions[origin] = HomePosition(entry["offset"], committed=entry["offset"])
            self._pushed[region][record["group"]] = HomeGroup(record["has_members"], positions)

    def may_ask_often(self, region: str) -> bool:
        """Tell whether a region answers, and needs to read only the busy groups for that."""
        is_answering = self._queries.reaches(region) and region not in self.silent
        return is_answering and region not in self._lacking_a_share

    async def fetch(
        self, region: str, patterns: Sequence[str], *, is_fresh: bool, busy: Sequence[str] = ()
    ) -> dict[str, HomeGroup]:
        """Return a region's groups; it first reads the `busy` ones or, with `is_fresh`, all.

        Releases up to 0.6.0 ignore `busy`, and answer from their last poll.
        """
        asked_s = now_s()
        queried, pushed_slots = await asyncio.gather(
            self._query(region, patterns, is_fresh=is_fresh, busy=busy),
            self._ask_pushing_nodes(region, is_fresh=is_fresh),
        )
        if queried is None and len(pushed_slots) < self._workload.duty.slot_count:
            self.silent.add(region)
        else:
            self.silent.discard(region)
            if "*" in patterns:
                self.answered_s[region] = asked_s
        pushed = self._pushed[region] if pushed_slots else {}
        if queried is not None:
            kept = {
                n: group for n, group in self._groups[region].items() if not matches(n, *patterns)
            }
            filled = {name: _filled(group, pushed.get(name)) for name, group in queried.items()}
            self._groups[region] = kept | filled
        else:
            self._groups[region].update(pushed)
        return {n: group for n, group in self._groups[region].items() if matches(n, *patterns)}

    async def _query(
        self, region: str, patterns: Sequence[str], *, is_fresh: bool, busy: Sequence[str] = ()
    ) -> dict[str, HomeGroup] | None:
        known = self._replies[region]
        arguments = {"patterns": patterns, "is_fresh": is_fresh, "versions": [*known]}
        arguments["knows_protocols"] = True
        if busy:
            arguments["busy"] = busy
        replies = await self._queries.ask_all(region, "groups", arguments, ANSWER_S)
        if not is_fresh and _lacks_a_share(replies):  # then each node reads all groups
            self._lacking_a_share.add(region)
            return await self._query(region, patterns, is_fresh=True)
        if not is_fresh:
            self._lacking_a_share.discard(region)
        reports = {reply["version"]: _report(reply, known) for reply in replies}
        if "*" in patterns:
            self._replies[region] = reports
        return merge_replies(reports.values()) if reports else None

    async def _ask_pushing_nodes(self, region: str, *, is_fresh: bool) -> set[int]:
        """Return the slots whose pushed offsets are current."""
        nodes = {ask: node for ask, node in self.pushing_nodes.items() if node.region == region}
        if is_fresh:
            try:
                async with asyncio.timeout(ANSWER_S):
                    await asyncio.gather(*(ask() for ask in nodes))
            except TimeoutError:
                return set()
        return {number for node in nodes.values() for number in node.slots}


def _lacks_a_share(replies: Sequence[Json]) -> bool:
    shares = {Share(*reply["share"]) for reply in replies if reply.get("share")}
    return any(
        share._replace(number=(share.number + 1) % share.total) not in shares for share in shares
    )


def _report(reply: Json, known: Mapping[str, _Report]) -> _Report:
    """Apply a reply to the earlier one that it builds on."""
    groups = dict(known.get(reply.get("base", ""), {}))
    for name in reply.get("removed", ()):
        groups.pop(name, None)
    return groups | {name: HomeGroup.from_json(group) for name, group in reply["groups"].items()}


def _filled(group: HomeGroup, pushed: HomeGroup | None) -> HomeGroup:
    """During a rolling upgrade, older nodes translate the partitions that they own."""
    if pushed is None:
        return group
    positions = {
        origin: position
        if position.is_owner or position.offset is not None
        else pushed.positions.get(origin, position)
        for origin, position in group.positions.items()
    }
    return group._replace(positions=positions)
