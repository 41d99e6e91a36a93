"""What a node hands to each of its tasks."""

from collections.abc import Callable, Collection
from dataclasses import dataclass

from connectors.log import Log
from streams.mirror.inspection.inspector import Inspector
from streams.mirror.positions.store import PositionStores
from streams.mirror.rules.rules import Rules
from streams.mirror.rules.store import RuleStore
from streams.mirror.sharing.workload import Workload
from streams.mirror.target.start_finder import FindTakeover
from streams.mirror.topics.acl_store import AclStore
from streams.mirror.topics.change_log import Audit
from streams.mirror.topics.mark_store import MarkStore


@dataclass(frozen=True, slots=True)
class TaskContext:
    """What the tasks of a node share.

    Attributes:
        region: Our region.
        replication_factor: Returns that of new mirror topics.
        commit_s: Least time between two transactions of a task.
        find_takeover: Finds where MirrorMaker stopped.
        audit: Records changes to the region's topics.
        own_topics: Those that we write ourselves, so that no pattern may mirror into them.
        group_id: Of the node's consumer group, unless that is the region's.
    """

    region: str
    log: Log
    workload: Workload
    stores: PositionStores
    rules: Rules
    replication_factor: Callable[[], int]
    commit_s: float
    inspector: Inspector
    find_takeover: FindTakeover
    audit: Audit
    rule_store: RuleStore
    marks: MarkStore
    acls: AclStore
    own_topics: Collection[str] = ()
    group_id: str = ""
