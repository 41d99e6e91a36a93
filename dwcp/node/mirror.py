"""What a node needs of the mirror even while that is off: its rules, and saying that it is off."""

from collections import ChainMap
from dataclasses import replace
from functools import partial
from typing import Any

from connectors.encryption import KEYS_TOPIC
from connectors.log import Log
from connectors.supervisor import supervised
from dwcp.config.region import RegionConfig
from dwcp.node.registry_login import registry_of
from streams.mirror.mirror import Mirror
from streams.mirror.routes.fallback import publish_switch
from streams.ownership.assignment import MIRROR
from streams.security.io.lease import Lease
from streams.security.io.region_restrictions import RegionRestrictions
from streams.security.residency import Residency
from streams.settings_topic import SettingsView
from streams.worker.app import nodes


def make_mirror(
    config: RegionConfig,
    view: SettingsView,
    peers: dict[str, Any],
    restrictions: RegionRestrictions | None = None,
) -> Mirror:
    """Make a node's mirror; peers may come and go. Without `restrictions`, the file's hold."""
    regions = ChainMap(peers, dict.fromkeys(config.mirror.sources))
    settings = replace(
        config.mirror.settings(config.region, regions, config.state.partition_count),
        residency=restrictions.residency if restrictions else Residency.of(config.restrictions),
        lease=restrictions.lease if restrictions else Lease(),
        always=(KEYS_TOPIC,) if config.encryption.keys else (),
        registry=registry_of(config.mirror.schema_registry),
        node=config.node_name,
        group_id=config.group.id,
    )
    rules = config.mirror.rules(config.region)
    return Mirror(settings, view.log, rules, config.mirror.homes(), view)


def announce_mirror(app: Any, log_: Log, *, is_enabled: bool) -> None:
    """Publish whether this node or another of the region runs the mirror, while the app runs."""

    def runs_anywhere() -> bool | None:
        roles = nodes(app)
        return is_enabled or (bool(roles.get(MIRROR)) if roles else None)

    app.task(supervised(partial(publish_switch, log_, runs_anywhere)))
