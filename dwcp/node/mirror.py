"""What a node needs of the mirror even while that is off: its rules, and saying that it is off."""

from collections import ChainMap
from dataclasses import replace
from functools import partial
from typing import Any

from connectors.encryption import KEYS_TOPIC
from connectors.log import Log
from connectors.supervisor import supervised
from dwcp.config.region import RegionConfig
from dwcp.node.module import Node
from dwcp.node.registry_login import registry_of
from streams.mirror.mirror import Mirror
from streams.mirror.routes.fallback import publish_switch
from streams.mirror.settings import MirrorSettings
from streams.ownership.assignment import MIRROR
from streams.worker.app import nodes


def make_mirror(node: Node) -> Mirror:
    """Make a node's mirror."""
    config = node.config
    settings = mirror_settings(config, node.peers.known)
    rules, homes = config.mirror.rules(config.region), config.mirror.homes()
    return Mirror(settings, node.log, node.membership, rules, homes, node.settings)


def mirror_settings(config: RegionConfig, peers: dict[str, Any]) -> MirrorSettings:
    """Return what a node's file chooses for its mirror; peers may come and go."""
    regions = ChainMap(peers, dict.fromkeys(config.mirror.sources))
    return replace(
        config.mirror.settings(config.region, regions, config.state.partition_count),
        always=(KEYS_TOPIC,) if config.encryption.keys else (),
        registry=registry_of(config.mirror.schema_registry),
        node=config.node_name,
        group_id=config.group.id,
    )


def announce_mirror(app: Any, log_: Log, *, is_enabled: bool) -> None:
    """Publish whether this node or another of the region runs the mirror, while the app runs."""

    def runs_anywhere() -> bool | None:
        roles = nodes(app)
        return is_enabled or (bool(roles.get(MIRROR)) if roles else None)

    app.task(supervised(partial(publish_switch, log_, runs_anywhere)))
