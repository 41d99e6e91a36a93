"""Switches a node's partitions to merge rules 2 once nobody is waited for, and says who is."""

import asyncio
from typing import Any, Final

import structlog

from schemas.errors import DwcpError
from streams.ownership.assignment import NOTES_REVIEWS, Assignment
from streams.state.gossip.agreement import Awaited, agreed_rules, awaited_nodes, awaited_regions
from streams.state.gossip.exchange import Exchange
from streams.state.gossip.origins import PRESENT
from streams.state.partitions.lifecycle import Phase
from streams.state.partitions.partition import OwnedPartition

log = structlog.get_logger(__name__)

NEW_RULES: Final = 2
CHECK_S: Final = 0.25
FIRST_SESSION_S: Final = 30.0  # then a peer that has not linked is judged by its entry alone


class RulesSwitch:
    """One node's part in the switch; `setting` is its `state.merge_rules`."""

    def __init__(self, exchange: Exchange, setting: int) -> None:
        self._exchange = exchange
        self._partitions = exchange.partitions
        self._region = exchange.region
        self._setting = setting
        self._assignment: Assignment | None = None
        self._assigned_s: float | None = None

    def assign(self, assignment: Assignment) -> None:
        """Learn what the region's nodes ask for, and let the directory say so."""
        if assignment == Assignment(frozenset()):  # before the group has formed
            return
        self._assignment = assignment
        if self._assigned_s is None:
            self._assigned_s = asyncio.get_running_loop().time()
        self._exchange.agreed_rules = agreed_rules(assignment)
        self._exchange.notes_reviews = NOTES_REVIEWS in assignment.capabilities
        self._exchange.wake()

    async def run(self) -> None:
        """Switch each partition that is or becomes active here, until cancelled."""
        while self._setting == NEW_RULES:
            if (pending := self._pending()) and not self._awaited():
                await asyncio.gather(*map(self._switch, pending))
            await asyncio.sleep(CHECK_S)

    def to_json(self) -> dict[str, Any]:
        """Return `merge_rules` of the node's status."""
        states = [owned.state for owned in self._partitions.active.values()]
        pending = [owned.number for owned in self._pending()]
        present = [name for name, one in self._exchange.standings.items() if one in PRESENT]
        has_switches = any(state.switches for state in states)
        awaited = self._awaited() if self._setting == NEW_RULES or has_switches else []
        is_waiting = self._setting == NEW_RULES and bool(pending)
        texts = [f"merge rules 2 wait: {one}" for one in awaited] if is_waiting else []
        notes = [] if is_waiting else [str(one) for one in awaited]
        if self._setting < NEW_RULES and len(pending) < len(states):
            notes.insert(0, "`state.merge_rules: 1` does not switch back: rules 2 stay in force")
        return {
            "setting": self._setting,
            "in_force": min((state.merge_rules(self._region) for state in states), default=None),
            "unswitched": pending,
            "origins": {
                name: min(state.merge_rules(name) for state in states) for name in present if states
            },
            "waiting_for": [one._asdict() for one in awaited],
            "notes": notes + self._partitions.context.surprises.describe(),
            "troubles": texts,
        }

    def _pending(self) -> list[OwnedPartition]:
        active = self._partitions.active.values()
        return [owned for owned in active if owned.state.merge_rules(self._region) < NEW_RULES]

    def _awaited(self) -> list[Awaited]:
        exchange, now_s = self._exchange, asyncio.get_running_loop().time()
        sessions = exchange.reads_switches
        is_early = self._assigned_s is None or now_s < self._assigned_s + FIRST_SESSION_S
        unheard = exchange.peers.linked.keys() - sessions if is_early and self._pending() else set()
        outdated = {peer for peer, reads in sessions.items() if not reads}
        return [
            *awaited_nodes(self._region, self._assignment),
            *awaited_regions(exchange.standings, exchange.directory.entries, outdated, unheard),
        ]

    async def _switch(self, owned: OwnedPartition) -> None:
        if owned.phase is Phase.ACTIVE and not self._partitions.is_leaving:
            try:
                await owned.switch_rules()
            except DwcpError as error:  # the partition is lost, and its next owner tries again
                log.warning("rules.not_switched", partition=owned.number, error=str(error))
