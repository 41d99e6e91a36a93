"""What a node hands to each of its tasks."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import NamedTuple

from connectors.log import Log, PartitionOffsets
from streams.mirror.inspection.inspector import Inspector
from streams.mirror.model.problems import Problem
from streams.mirror.model.seams import Seam
from streams.mirror.positions.store import PositionStores
from streams.mirror.rules.rules import Rules
from streams.mirror.rules.store import RuleStore
from streams.mirror.settings import MirrorSettings
from streams.mirror.sharing.workload import Workload
from streams.mirror.target.partition import Partition
from streams.mirror.topics.acl_store import AclStore
from streams.mirror.topics.mark_store import MarkStore


class Match(NamedTuple):
    """A partition ends as its source does before `offset`, but nothing says who has copied it."""

    offset: int


Outcome = Seam | Match | Problem | None
"""Of a search for a partition's start. None: it is an ordinary partition after all."""
FindTakeover = Callable[[Partition, PartitionOffsets], Awaitable[Outcome]]
"""Searches a mirror topic that has held records, given its bounds."""


@dataclass(frozen=True, slots=True)
class TaskContext:
    """What the parts of a task share; `replication_factor` returns that of new mirror topics."""

    settings: MirrorSettings
    log: Log
    workload: Workload
    stores: PositionStores
    rules: Rules
    replication_factor: Callable[[], int]
    inspector: Inspector
    find_takeover: FindTakeover
    rule_store: RuleStore
    marks: MarkStore
    acls: AclStore
    note_originals: Callable[[str, list[str]], Awaitable[None]]  # see `Failback`
