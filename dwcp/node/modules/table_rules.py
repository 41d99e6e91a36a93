"""The module that binds the rows of tables by the residency rules of their inputs."""

from dwcp.node.module import Module, Node
from dwcp.node.modules.state import StateModule
from streams.state.snapshots.store import TABLE_INPUT_NOTE
from streams.state.tables.io.tables import Tables


class TableRulesModule(Module):
    """Tells the region's restrictions of the tables that a recovered partition has rows of."""

    health_name = "state"

    def __init__(self, node: Node, state: StateModule, tables: Tables) -> None:
        self._tables = tables
        self._node = node
        self._state = state
        state.followers.append(self._mark_loaded)

    def outputs(self) -> list[str]:
        """See `Module`."""
        return [running.table.output for running in self._tables.running.values()]

    def _mark_loaded(self) -> None:
        """A partition's notes tell of its tables even if `dwcp.settings` has lost their marks."""
        partitions = self._state.partitions.active.values()
        names = (name for partition in partitions for name in partition.notes.names)
        of_inputs = (name for name in names if name.startswith(TABLE_INPUT_NOTE))
        if topics := {name.removeprefix(TABLE_INPUT_NOTE) for name in of_inputs}:
            self._node.restrictions.mark_tables(topics)
