"""What a module of a node is, and what it is given."""

from collections.abc import Callable, Iterable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from typing import Any

from aiohttp import web

from connectors.kafka.log import KafkaLog
from connectors.supervisor import Fail
from dwcp.config.region import RegionConfig
from dwcp.node.health.headroom import StateShare
from dwcp.node.health.outages import Silence
from dwcp.node.row_rules import RowRules
from streams.federation.io.levels import Levels
from streams.federation.io.membership import Membership
from streams.federation.peers import Peers
from streams.monitoring.outages import Standby
from streams.monitoring.problems import Problem
from streams.monitoring.takeovers import TakenHome
from streams.ownership.assignment import Member
from streams.ownership.io.rebalance_signal import RebalanceSignal
from streams.security.io.region_restrictions import RegionRestrictions
from streams.settings_topic import SettingsView
from streams.web.console import Sources
from streams.web.server.forwarding import Forwarder, Neighbours

Json = dict[str, Any]


@dataclass(slots=True)
class Node:
    """What all modules of a node share; see `dwcp.node.foundation`.

    Attributes:
        client: aiokafka's settings for the region's Kafka; `log` is connected by them.
        settings: The view of `dwcp.settings`; it is followed before any module starts.
        restrictions: What all nodes of the region keep from other regions.
        row_rules: What follows from those for the rows of tables.
        membership: All regions, their standing and their rules; for whatever guards data.
        levels: What the other nodes and regions can read.
        fail: Told of errors that must end the node.
        rebalances: Signalled whenever the node's state partitions change.
        replication_factor: Of new topics; known before any module is loaded.
    """

    config: RegionConfig
    client: Json
    log: KafkaLog
    settings: SettingsView
    restrictions: RegionRestrictions
    row_rules: RowRules
    membership: Membership
    levels: Levels
    fail: Fail
    rebalances: RebalanceSignal = field(default_factory=RebalanceSignal)
    replication_factor: int = 1

    @property
    def peers(self) -> Peers:
        """The neighbouring regions; they may come and go."""
        return self.membership.peers


@dataclass(frozen=True, slots=True)
class Server:
    """A node's Faust app before it starts.

    Attributes:
        forwarder: Asks the region's other nodes, the `neighbours`.
        status: Returns the node's status, as far as that is cheap.
    """

    app: Any
    neighbours: Neighbours
    forwarder: Forwarder
    status: Callable[[], Json]

    @property
    def web(self) -> web.Application:
        """The app's web server."""
        web_app: web.Application = self.app.web.web_app
        return web_app


class Module:
    """A part of a node. The node takes each step for all modules before the next step.

    Attributes:
        health_name: The module of health in which its failing tasks show.
        topics: DWCP's own topics that it uses. They exist before `load`.
        has_cheap_status: If not, the console leaves it out of the status that it takes each second.
    """

    health_name = "kafka"
    topics: tuple[str, ...] = ()
    has_cheap_status = True

    async def load(self) -> None:
        """Read what is stored in Kafka, before the node's start is audited."""

    async def start(self, stack: AsyncExitStack) -> None:
        """Start what outlives the Faust app; `stack` stops it, in reverse order."""

    def routes(self, server: Server) -> None:
        """Add HTTP routes, and the agents and tasks that run while the Faust app does."""

    def add_sources(self, sources: Sources) -> Sources:
        """Add to where the console looks. It is called after `routes`."""
        return sources

    def announce(self, member: Member) -> Member:
        """Add to what the node tells its consumer group. Faust's consumer thread calls this."""
        return member

    def rename(self, name: str) -> None:
        """Go by another name where it has to be unique; see `streams.ownership.namesakes`."""

    @property
    def is_ready(self) -> bool:
        """Whether it has taken up the work that the group assigned."""
        return True

    @property
    def is_serving(self) -> bool:
        """Whether a load balancer should send it requests."""
        return self.is_ready

    @property
    def holds_partitions(self) -> bool:
        """Whether it serves any state partition."""
        return False

    def outputs(self) -> list[str]:
        """Return the compacted topics that it writes now, beside `topics` and `dwcp.merged`."""
        return []

    def mirror_topics(self) -> list[str]:
        """Return the mirror topics that it writes, unless their replica count is configured."""
        return []

    def state_share(self) -> StateShare | None:
        """Return the state that it holds; None if it takes none, or is loading some."""
        return None

    def unverified_sources(self) -> list[str]:
        """Return the clusters for which this node's settings are not known to have worked."""
        return []

    def status(self) -> Json:
        """Return its keys of `/status`. It may be asked before the start and after the stop."""
        return {}

    def problems(self) -> Iterable[Problem]:
        """Yield what is wrong now, without I/O. It may be asked whenever `status` may."""
        return ()

    def silences(self) -> Iterable[Silence]:
        """Return the regions that it has not heard from for some seconds, on any route."""
        return ()

    def standby_for(self, region: str) -> Standby:  # noqa: ARG002 - for subclasses
        """Return its keys of a silent region's outage, without I/O."""
        return Standby()

    def takeovers(self) -> Iterable[TakenHome]:
        """Return the regions in whose place another one serves, without I/O."""
        return ()

    def report(self) -> tuple[Json, Iterable[Problem]]:
        """Return `status` and `problems`. Override it if they share costly work."""
        return self.status(), self.problems()

    async def prepare_stop(self) -> None:
        """Prepare an orderly stop, while all modules still work; the last module goes first."""

    async def hand_over(self) -> None:
        """Give up assigned work before the node leaves its group; the last module goes first."""
