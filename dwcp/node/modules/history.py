"""The module that keeps the history of state, serves past times, and undoes."""

from functools import partial

from connectors.supervisor import supervised
from dwcp.node.module import Module, Node, Server
from dwcp.node.modules.services import ServicesModule
from dwcp.node.modules.state import StateModule
from schemas.partitioning import key_space_of
from streams.erasure.ages import Judge
from streams.erasure.io.ledger import Ledger
from streams.erasure.io.regions import Regions
from streams.erasure.scrubbing import stale_origins
from streams.state.crdt.entity import Entity
from streams.state.gossip.exchange import Exchange
from streams.state.history.checkpoints import Schedule
from streams.state.history.io.backlogs import TableBacklogs
from streams.state.history.io.history import StateHistory
from streams.state.history.io.keeper import Keeper
from streams.state.history.io.undoer import Undoer
from streams.state.tables.io.tables import Tables
from streams.state.tables.rows import row_type_of
from streams.topics import TopicSettings, history_spec
from streams.web.state.history import HistoryRoutes, ask_loaded_ages


class HistoryModule(Module):
    """It joins state with what binds the past too: erasures, dropped tables and residency."""

    health_name = "state"

    def __init__(
        self,
        node: Node,
        state: StateModule,
        exchange: Exchange,
        services: ServicesModule,
        tables: Tables,
        ledger: Ledger,
    ) -> None:
        self._node = node
        self._state = state
        self._services = services
        self._tables = tables
        self._ledger = ledger
        self._history = StateHistory(state.partitions, self._is_removed)
        self._regions = regions = Regions(node.membership, exchange.router)
        self.undoer = Undoer(
            state.partitions,
            self._history,
            lambda: state.producer,
            node.membership,
            regions.would_spread,
        )

    def routes(self, server: Server) -> None:
        """See `Module`."""
        manager, config = self._state.partitions, self._node.config.state
        backlogs = TableBacklogs(
            self._tables,
            self._services.queries,
            partial(ask_loaded_ages, server.forwarder),
        )
        routes = HistoryRoutes(manager, self._history, self.undoer, backlogs, server.forwarder)
        routes.add_to(server.web)
        if config.enabled:
            count, hours = config.partition_count, config.retention_hours
            spec = history_spec(TopicSettings(count, self._node.replication_factor, hours))
            keeper = Keeper(manager, spec, Schedule.of(config.history_hours, hours))
            self._state.followers.append(keeper.wakeup.set)
            server.app.task(supervised(keeper.run))

    def _is_removed(self, entity_id: str, past: Entity | None, time_ms: int) -> bool:
        return self._is_erased(entity_id, past, time_ms) or self._is_dropped(past)

    def _is_erased(self, entity_id: str, past: Entity | None, time_ms: int) -> bool:
        """After an erasure, a replay still has the writes that it dropped without a record."""
        entries = self._ledger.of_entity(entity_id)
        if not all(entry.was_finished_by(time_ms) for entry in entries):
            return True
        if past is None or not entries:
            return False
        partition = self._state.view.store.partition_of(entity_id)
        judge = Judge(entries, partition, self._regions.evicted())
        return bool(stale_origins(past.unpacked(), judge.age))

    def _is_dropped(self, past: Entity | None) -> bool:
        if past is None or past.version is None or row_type_of(past.entity_type) is None:
            return False
        drop = self._tables.context.drops.get(key_space_of(past.entity_id))
        return drop is not None and (not drop.is_done or drop.covers(past.version.stamp))
