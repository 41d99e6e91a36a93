"""Who a node says that it is when a session begins."""

from collections.abc import Callable
from typing import Final

from connectors.retries import Retries
from dwcp.node.module import Node
from streams import topics
from streams.links.addresses import announced_address, named_node
from streams.ownership.assignment import LINK, Member
from streams.state.partitions.owning.manager import PartitionManager
from transport.session.events import Identity

KAFKA_ID_S: Final = 30.0  # between questions whether `dwcp.state` was recreated


class LinkIdentity:
    """Keeps what a node's handshakes say: its name, its partitions, and which Kafka it uses.

    The Kafka is named by the topic id of `dwcp.state`. So a peer can refuse a node that was
    started with the right region's name and the wrong Kafka.

    Attributes:
        name: The node's; it differs from the configured one while another node has that too.
    """

    def __init__(self, node: Node, partitions: PartitionManager) -> None:
        config = node.config
        self.name = config.node_name
        self._node = node
        self._partitions = partitions
        member = self.with_link_role(Member(config.node_name, config.web_url, frozenset()))
        self._node_id = named_node(config.region, member).node_id
        self._kafka_id = ""

    def current(self) -> Identity:
        """Return it for a session that begins now."""
        config, peers, partitions = self._node.config, self._node.peers, self._partitions
        return Identity(
            config.cluster,
            config.region,
            self.name,
            config.shared_hash,
            config.state.partition_count,
            partitions=tuple(sorted(partitions.announced)),
            left=peers.left,
            listed=frozenset(peers.linked),
            log_id=partitions.log_id,
            node_id=self._node_id,
            kafka_id=partitions.log_id if partitions.active else self._kafka_id,
        )

    def with_link_role(self, member: Member) -> Member:
        """Tell the consumer group where this node listens, so that any node can tell the peers."""
        config = self._node.config
        if not config.is_linked:
            return member
        address = announced_address(config.link.listen, config.web_url)
        return member._replace(roles=member.roles | {LINK + address})

    def rename(self, name: str) -> None:
        """Go by another name from the next session on."""
        self.name = name

    async def load(self) -> None:
        """Learn the Kafka's id; waits while it is away."""
        await Retries("links.kafka_id_unknown").until_done(self._read_kafka_id)

    async def follow(self, on_recreated: Callable[[], None]) -> None:
        """Keep the Kafka's id current, until cancelled."""

        async def look() -> None:
            if await self._read_kafka_id():
                on_recreated()

        retries = Retries("links.kafka_id_unknown", is_optional=True)
        await retries.repeat(look, KAFKA_ID_S, waits_first=True)

    async def _read_kafka_id(self) -> bool:
        """Return whether it has changed unnoticed. A partition's recovery notices that itself."""
        if self._partitions.active:
            self._kafka_id = self._partitions.log_id
            return False
        kafka_id = (await self._node.log.topic_ids([topics.STATE]))[topics.STATE]
        previous, self._kafka_id = self._kafka_id, kafka_id
        return previous not in ("", kafka_id)
