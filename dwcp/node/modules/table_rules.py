"""The module that binds the rows of tables by the residency rules of their inputs."""

from dwcp.node.module import Module, Node
from dwcp.node.modules.state import StateModule
from streams.mirror.model.origin_rules import Federation
from streams.mirror.topics.origin_store import OriginStore
from streams.security.gate import Restrictions
from streams.state.gossip.exchange import Exchange
from streams.state.snapshots.store import TABLE_INPUT_NOTE
from streams.state.tables.io.tables import Tables


class TableRulesModule(Module):
    """It reads what copies have inherited by itself, because the mirror may run elsewhere.

    Attributes:
        context: Of the tables.
    """

    health_name = "state"

    def __init__(self, node: Node, state: StateModule, tables: Tables, exchange: Exchange) -> None:
        self.context = tables.context
        self._tables = tables
        self._origins = OriginStore(node.settings, self._federation, node.restrictions.tables)
        self._node = node
        self._state = state
        self._exchange = exchange
        node.restrictions.with_tables = self._with_tables
        tables.context.before_rows.append(node.restrictions.before_rows)
        state.followers.append(self._mark_loaded)

    def outputs(self) -> list[str]:
        """See `Module`."""
        return [running.table.output for running in self._tables.running.values()]

    def inputs(self) -> set[str]:
        """Return those of the tables that are declared, or once had rows."""
        return {*self._tables.declared(), *self._node.restrictions.tables.topics}

    def is_copy(self, topic: str) -> bool:
        """Tell whether a mirror has filled a topic."""
        return bool(self._origins.rules.of(topic))

    def _with_tables(self, announced: Restrictions) -> Restrictions:
        notices = self._node.restrictions.residency.copy_notices
        return self._origins.with_tables(announced, self._node.config.region, notices)

    def _federation(self) -> Federation:
        """The exchange knows its regions only later, when it has published our rules already."""
        entries = self._exchange.directory.entries
        others = {*self._node.peers.known, *entries} - {self._node.config.region}
        return {name: entries[name].residency if name in entries else None for name in others}

    def _mark_loaded(self) -> None:
        """A partition's notes tell of its tables even if `dwcp.settings` has lost their marks."""
        names = (name for one in self._state.partitions.active.values() for name in one.note_names)
        of_inputs = (name for name in names if name.startswith(TABLE_INPUT_NOTE))
        if topics := {name.removeprefix(TABLE_INPUT_NOTE) for name in of_inputs}:
            self._node.restrictions.mark_tables(topics)
