"""How a region's nodes share its partitions. Pure.

Every member of the consumer group says who it is and what it holds; the group's leader shares out,
and tells every member who owns what. So all members of one generation know the same owners.

A partition is dear to move (its state has to be restored elsewhere), so what is held stays where it
is, as far as no member has to hold two more than another. `moves` decides when it moves.

Mirror work is shared apart from that: each node that runs the mirror gets one `Share`.
"""

import hashlib
import json
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple

from schemas.levels import UNANNOUNCED_LEVEL
from streams.ownership.moves import Progress, Steps, plan_steps

STATE: Final = "state"
MIRROR: Final = "mirror"
ROLES: Final = frozenset({STATE, MIRROR})
# Further roles, followed by a digest of the node's rules: whether its source settings work.
VERIFIED: Final = "verified:"
UNVERIFIED: Final = "unverified:"
# Followed by its link address. It is a role because leaders pass those on.
LINK: Final = "link:"
LEVEL: Final = "level:"  # followed by its release level; likewise

# What 0.8.0 looks for. A member that lacks one is older, and is refused. Add none: see `Feature`.
CAPABILITIES: Final = frozenset(
    {
        "erases",
        "log-failover",
        "mirror-shares",
        "notes-reviews",
        "reroutes",
        "tables",
        "uneven-buckets",
    }
)
MERGED_TOPIC: Final = "merged-topic"  # announced only by a node that has `state.merged_topic` on
# Nodes of 0.8.0 switch their logs only where the group and all regions ask for these rules.
MERGE_RULES_2: Final = "merge-rules-2"

Confirm = Callable[[], Awaitable[None]]
"""Raises `LogError` unless the group says, when asked now, that our last assignment is current."""


class Member(NamedTuple):
    """What a node says of itself when it joins.

    Attributes:
        node: Its name.
        url: Where other nodes reach its HTTP API.
        holds: Partitions that it holds.
        capabilities: What it understands.
        roles: The work that it takes.
        progress: Of its planned moves.
    """

    node: str
    url: str
    holds: frozenset[int]
    capabilities: frozenset[str] = frozenset()
    roles: frozenset[str] = ROLES
    progress: Progress | None = None

    @property
    def level(self) -> int:
        """Its release level."""
        numbers = (role.removeprefix(LEVEL) for role in self.roles if role.startswith(LEVEL))
        return next((int(number) for number in numbers if number.isdecimal()), UNANNOUNCED_LEVEL)

    def encode(self) -> bytes:
        """Write it for the group."""
        fields = self._asdict()
        if (progress := fields.pop("progress")) is not None:
            fields["progress"] = progress._asdict()
        return json.dumps(fields, default=sorted).encode()

    @classmethod
    def decode(cls, data: bytes, fallback_name: str) -> "Member":
        """Read what `encode` wrote; a stranger holds nothing and can be reached nowhere."""
        found = _json_object(data)
        holds = found.get("holds", [])
        return cls(
            str(found.get("node", fallback_name)),
            str(found.get("url", "")),
            frozenset(p for p in holds if isinstance(p, int)) if isinstance(holds, list) else _NONE,
            _names(found.get("capabilities"), frozenset()),
            _names(found.get("roles"), ROLES),
            Progress.from_json(found.get("progress")),
        )


class Owner(NamedTuple):
    """Who has a partition."""

    node: str
    url: str


class Share(NamedTuple):
    """Part `number` of `total` equal parts of the mirror's work.

    Attributes:
        generation: Names the group's membership. Shares of one generation never overlap.
    """

    number: int
    total: int
    generation: str


class Colleague(NamedTuple):
    """A member that has a share."""

    node: str
    roles: frozenset[str]


class Assignment(NamedTuple):
    """What the group gave one node, apart from state partitions.

    Attributes:
        partitions: Its partitions of `dwcp.mirror`: the same numbers as its state partitions,
            unless some of those are on no node that runs the mirror.
        share: Its part of the mirror's work; None if it has none.
        capabilities: What all members announced; `MERGED_TOPIC` if all that hold state did, and
            `MERGE_RULES_2`.
        colleagues: The members that have shares, in their order; known once it is decoded.
        confirm: Added for the node's own use; without it, the assignment always holds.
        namesakes: The members whose name another one has too; known once it is decoded.
    """

    partitions: frozenset[int]
    share: Share | None = None
    capabilities: frozenset[str] = frozenset()
    colleagues: tuple[Colleague, ...] = ()
    confirm: Confirm | None = None
    namesakes: tuple[Owner, ...] = ()


_NONE: frozenset[int] = frozenset()


def share(members: Mapping[str, Iterable[int]], partition_count: int) -> dict[str, list[int]]:
    """Share partitions 0 to `partition_count` - 1 out.

    Args:
        members: What each member holds already, by member id.
        partition_count: How many there are.

    Returns:
        What each member gets, ascending; the difference between two is one at most.
    """
    kept: dict[str, list[int]] = {}
    free = set(range(partition_count))
    for member in sorted(members):
        kept[member] = sorted(free.intersection(members[member]))
        free.difference_update(kept[member])
    least, more = divmod(partition_count, max(1, len(kept)))
    # One more for those who hold the most: so the fewest have to give something away.
    for rank, member in enumerate(sorted(kept, key=lambda m: (-len(kept[m]), m))):
        quota = least + (rank < more)
        free.update(kept[member][quota:])
        del kept[member][quota:]
    left = sorted(free, reverse=True)
    for rank, member in enumerate(sorted(kept, key=lambda m: (-len(kept[m]), m))):
        quota = least + (rank < more)
        while len(kept[member]) < quota:
            kept[member].append(left.pop())
        kept[member].sort()
    return kept


def with_standbys(members: Mapping[str, Member]) -> dict[str, Member]:
    """Take the mirror's work from unverified members while a verified one has the same rules."""
    covered = {
        UNVERIFIED + role.removeprefix(VERIFIED)
        for member in members.values()
        for role in member.roles
        if role.startswith(VERIFIED)
    }
    return {
        id_: member._replace(roles=member.roles - {MIRROR}) if member.roles & covered else member
        for id_, member in members.items()
    }


def assign_state(members: Mapping[str, Member], partition_count: int) -> dict[str, list[int]]:
    """Return the state partitions of each member, by member id."""
    targets, steps = plan_state(members, partition_count)
    return {
        id_: sorted((set(targets.get(id_, ())) - steps[id_].incoming) | steps[id_].outgoing)
        for id_ in members
    }


def plan_state(
    members: Mapping[str, Member], partition_count: int
) -> tuple[dict[str, list[int]], dict[str, Steps]]:
    """Return the state partitions that members are to have in the end, and their next steps."""
    holds = {id_: member.holds for id_, member in members.items() if STATE in member.roles}
    reports = {id_: report for id_ in holds if (report := members[id_].progress) is not None}
    steps = dict.fromkeys(members, Steps())
    if len(reports) < len(holds):  # a stranger would take no step
        return share(holds, partition_count), steps
    staying = {id_: held for id_, held in holds.items() if not reports[id_].is_leaving}
    targets = share(staying or holds, partition_count)
    return targets, steps | plan_steps(targets, holds, reports)


def assign(members: Mapping[str, Member], partition_count: int) -> dict[str, Assignment]:
    """Return the assignment of each member, by member id."""
    capabilities = CAPABILITIES.intersection(*(m.capabilities for m in members.values()))
    holders = [member for member in members.values() if STATE in member.roles]
    if holders and all(MERGED_TOPIC in member.capabilities for member in holders):
        capabilities |= {MERGED_TOPIC}
    capabilities |= {MERGE_RULES_2}
    partitions = assign_state(members, partition_count)
    shares = _mirror_shares(members)
    if shares and sum(len(partitions[id_]) for id_ in shares) < partition_count:
        partitions = share({id_: partitions[id_] for id_ in shares}, partition_count)
    return {
        id_: Assignment(frozenset(partitions.get(id_, ())), shares.get(id_), capabilities)
        for id_ in members
    }


def _mirror_shares(members: Mapping[str, Member]) -> dict[str, Share]:
    workers = sorted((m.node, id_) for id_, m in members.items() if MIRROR in m.roles)
    # Kafka never reuses a member id, so an expelled node's generation does not come back.
    generation = hashlib.sha256(json.dumps(workers).encode()).hexdigest()[:16]
    return {id_: Share(n, len(workers), generation) for n, (_, id_) in enumerate(workers)}


def encode_owners(
    members: Mapping[str, Member],
    shares: Mapping[str, Iterable[int]],
    assignment: Assignment | None = None,
    steps: Steps | None = None,
) -> bytes:
    """Write who gets which partitions, and the assignment of the member that will read it."""
    rows = [
        {
            "node": members[id_].node,
            "url": members[id_].url,
            "partitions": sorted(partitions),
            "roles": sorted(members[id_].roles),
        }
        for id_, partitions in sorted(shares.items())
    ]
    document: dict[str, Any] = {"owners": rows}
    if assignment is not None:
        document |= assignment._asdict()
        del document["colleagues"], document["confirm"], document["namesakes"]
    if steps is not None and any(steps):
        document["steps"] = steps._asdict()
    return json.dumps(document, default=sorted).encode()


def decode_assignment(data: bytes, state_partitions: Iterable[int]) -> Assignment:
    """Read a member's own part of what `encode_owners` wrote."""
    document = _json_object(data)
    rows = document.get("owners", []) if document.get("share") else []
    # The rows are ordered by member id, so this is the order of `_mirror_shares`.
    workers = sorted((row for row in rows if MIRROR in row["roles"]), key=lambda row: row["node"])
    return Assignment(
        frozenset(document.get("partitions", state_partitions)),
        Share(*document["share"]) if document.get("share") else None,
        _names(document.get("capabilities"), frozenset()),
        tuple(Colleague(row["node"], frozenset(row["roles"])) for row in workers),
        namesakes=_namesakes(
            [Owner(row["node"], row["url"]) for row in document.get("owners", [])]
        ),
    )


def decode_steps(data: bytes) -> Steps:
    """Read a member's steps from what `encode_owners` wrote."""
    return Steps.from_json(_json_object(data).get("steps"))


def _namesakes(members: list[Owner]) -> tuple[Owner, ...]:
    counts = Counter(member.node for member in members)
    return tuple(sorted(member for member in members if counts[member.node] > 1))


def decode_nodes(data: bytes, role: str) -> list[Owner]:
    """Return all members that have a role, also those without a partition."""
    rows = _json_object(data).get("owners", [])
    return [Owner(row["node"], row["url"]) for row in rows if role in row.get("roles", ROLES)]


def decode_members(data: bytes) -> tuple[Member, ...]:
    """Return all members with their roles, as holders of the partitions that they got."""
    return tuple(
        Member(
            row["node"],
            row["url"],
            frozenset(row["partitions"]),
            roles=_names(row.get("roles"), ROLES),
        )
        for row in _json_object(data).get("owners", [])
    )


def decode_owners(data: bytes) -> dict[int, Owner]:
    """Read what `encode_owners` wrote: who owns each partition."""
    rows = _json_object(data).get("owners", [])
    return {p: Owner(row["node"], row["url"]) for row in rows for p in row["partitions"]}


def _names(value: object, default: frozenset[str]) -> frozenset[str]:
    return frozenset(map(str, value)) if isinstance(value, list) else default


def _json_object(data: bytes) -> dict[str, Any]:
    try:
        found = json.loads(data or b"{}")
    except ValueError:
        return {}
    return found if isinstance(found, dict) else {}
