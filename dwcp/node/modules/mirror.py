"""The module that mirrors topics and consumer group offsets."""

from contextlib import AsyncExitStack

from connectors.kafka.log import KafkaLog
from dwcp.config.region import KafkaConfig
from dwcp.node.access import kafka_client
from dwcp.node.mirror import make_mirror
from dwcp.node.module import Json, Module, Node, Server
from dwcp.node.tasks import add_task, running
from streams.app import follow_assignment
from streams.audit import avoid_transactions
from streams.mirror.routes.direct import DirectSource
from streams.ownership.assignment import MIRROR, Member
from streams.web.mirror import add_routes


class MirrorModule(Module):
    """Runs `mirror`, and reads the clusters of `mirror.sources` for it."""

    has_cheap_status = False  # it takes time in proportion to partitions

    def __init__(self, node: Node) -> None:
        config = node.config
        self.mirror = make_mirror(config, node.log, node.peers.known)
        rules = self.mirror.rules
        if rules.configured and not any(
            rules.wants_transactions(r.source) for r in rules.configured
        ):
            avoid_transactions(node.log)
        self._node = node
        self._roles = {MIRROR, str(self.mirror.label)}  # the label says what our file selects
        self._source_logs: dict[str, KafkaLog] = {}
        self._sources: list[DirectSource] = []
        for name, source in config.mirror.sources.items():
            kafka = KafkaConfig(bootstrap=source.bootstrap, client=source.client)
            log = self._source_logs[name] = KafkaLog(kafka_client(kafka, f"mirror.sources.{name}"))
            prefix = f"{config.region}." if source.reverse_prefix is None else source.reverse_prefix
            self._sources.append(DirectSource(self.mirror, name, log, prefix))

    async def load(self) -> None:
        """Learn the replication factor, before a link can offer a topic."""
        self.mirror.replication_factor = self._node.replication_factor

    async def start(self, stack: AsyncExitStack) -> None:
        """Serve the sources that have no node."""
        for log in self._source_logs.values():
            stack.push_async_callback(log.close)
        jobs = (source.run() for source in self._sources)
        await stack.enter_async_context(running(jobs, self._node.fail))

    def routes(self, server: Server) -> None:
        """See `Module`."""
        follow_assignment(server.app, self.mirror.assign)
        add_task(server.app, self.mirror.run, self._node.fail)
        add_routes(
            server.web, self.mirror, self._node.config.region, server.forwarder, self._kafka_limits
        )
        server.console.mirror = self.mirror

    def announce(self, member: Member) -> Member:
        """See `Module`."""
        return member._replace(roles=member.roles | self._roles)

    def status(self) -> Json:
        """See `Module`."""
        mirror = self.mirror
        return {
            "group_sync": mirror.group_sync.state_counts(),
            "copies": mirror.to_json(),
            "drills": mirror.journal.drills(),
        }

    def troubles(self) -> Json:
        """See `Module`."""
        return {"unwritten_topics": self.mirror.unwritten_topics()}

    async def hand_over(self) -> None:
        """Save the offset maps before a successor fences our writers."""
        self.mirror.hold(frozenset())

    def _kafka_limits(self) -> dict[str, list[str]]:
        limits = {name: log.limits(is_target=False) for name, log in self._source_logs.items()}
        limits[self._node.config.region] = self._node.log.limits(is_target=True)
        return {region: texts for region, texts in limits.items() if texts}
