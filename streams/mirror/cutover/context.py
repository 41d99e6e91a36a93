"""What the planner and the coordinator of a cutover use of their node."""

from collections.abc import Awaitable, Callable
from typing import Protocol

from connectors.log import Log
from streams.mirror.cutover.clusters import Clusters
from streams.mirror.cutover.failback import Failback
from streams.mirror.cutover.journal import Journal
from streams.mirror.cutover.reversal import Reverser
from streams.mirror.cutover.stray_groups import StrayGroups
from streams.mirror.groups.homes import Homes
from streams.mirror.groups.stored_homes import StoredHomes
from streams.mirror.inspection.inspector import Inspector
from streams.mirror.inspection.tables import Tables
from streams.mirror.model.group_rows import GroupRow
from streams.mirror.model.topic_rows import TopicRow
from streams.mirror.offset_sync.group_sync import GroupSync
from streams.mirror.rules.rules import Rules
from streams.mirror.rules.store import RuleStore

Rows = Callable[[], Awaitable[list[TopicRow]]]
GroupRows = Callable[[], Awaitable[list[GroupRow]]]
"""Asks all nodes of the region."""


class Node(Protocol):
    """See `Mirror`."""

    log: Log
    rules: Rules
    rule_store: RuleStore
    homes: Homes
    stored_homes: StoredHomes
    group_sync: GroupSync
    inspector: Inspector
    tables: Tables
    reverser: Reverser
    clusters: Clusters
    journal: Journal
    failback: Failback
    stray_groups: StrayGroups
