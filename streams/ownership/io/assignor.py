"""The consumer group's assignor: equal partitions of all state topics go to the same node.

Faust would take aiokafka's round robin, which shares each topic out for itself, and moves most
partitions whenever a node comes or goes.
"""

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from aiokafka.coordinator.assignors.abstract import AbstractPartitionAssignor
from aiokafka.coordinator.protocol import (
    ConsumerProtocolMemberAssignment,
    ConsumerProtocolMemberMetadata,
)

from streams.ownership.assignment import (
    ROLES,
    Assignment,
    Member,
    Owner,
    assign,
    assign_state,
    decode_assignment,
    decode_members,
    decode_nodes,
    decode_owners,
    decode_steps,
    encode_owners,
    plan_state,
    with_standbys,
)
from streams.ownership.departures import Departures
from streams.ownership.moves import Steps
from streams.topics import REPLICA, STATE

_VERSION: Final = 0


class SharingAssignor(AbstractPartitionAssignor):  # type: ignore[misc] # aiokafka is untyped
    """Shares partitions as `streams.ownership.assignment` does.

    Faust's consumer calls it from a thread of its own: what it reads and writes here are single
    references.

    Args:
        member: Says who we are and what we hold.
        partition_count: How many partitions DWCP is configured for; more are nobody's.

    Attributes:
        owners: Who owns each partition, as of the group's last generation.
        nodes: The members of that generation, by role.
        members: All of them.
        departures: The members of earlier generations that it lacks.
        assignment: Ours in that generation.
        steps: Our part in planned moves.
    """

    name = "dwcp-sharing"

    def __init__(self, member: Callable[[], Member], partition_count: int) -> None:
        self._member = member
        self._partition_count = partition_count
        self.owners: Mapping[int, Owner] = {}
        self.nodes: Mapping[str, Sequence[Owner]] = {}
        self.members: tuple[Member, ...] = ()
        self.departures = Departures()
        self.assignment = Assignment(frozenset())
        self.steps = Steps()

    def metadata(self, topics: Iterable[str]) -> Any:
        """Return what we say when we join."""
        return ConsumerProtocolMemberMetadata(_VERSION, list(topics), self._member().encode())

    def assign(self, cluster: Any, members: Mapping[str, Any]) -> dict[str, Any]:
        """Share out, as the group's leader."""
        del cluster  # a topic that is deleted, and perhaps made again, is for its holders to notice
        known = {one: Member.decode(said.user_data, one) for one, said in members.items()}
        known = with_standbys(known)
        state = assign_state(known, self._partition_count)
        _, steps = plan_state(known, self._partition_count)
        return {
            id_: ConsumerProtocolMemberAssignment(
                _VERSION,
                [(topic, state[id_]) for topic in (STATE, REPLICA)],
                encode_owners(known, state, assignment, steps[id_]),
            )
            for id_, assignment in assign(known, self._partition_count).items()
        }

    def on_assignment(self, assignment: Any) -> None:
        """Learn who owns what."""
        data = assignment.user_data
        self.owners = decode_owners(data)
        self.steps = decode_steps(data)
        self.members = decode_members(data)
        # A node that only moves guests has neither role, but has problems and events too.
        everyone = [Owner(member.node, member.url) for member in self.members]
        self.departures = self.departures.after(everyone, time.monotonic())
        self.nodes = {role: decode_nodes(data, role) for role in ROLES} | {"any": everyone}
        self.assignment = decode_assignment(data, (tp.partition for tp in assignment.partitions()))
