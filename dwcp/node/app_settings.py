"""What a configuration says about the Faust application and its console."""

from dwcp.config.region import RegionConfig
from dwcp.node.modules import is_mirror_only, modules_on
from streams.security.kafka_access import group_of
from streams.web.console import ConsoleSettings
from streams.worker.app import AppSettings


def app_settings(config: RegionConfig, bootstrap: str) -> AppSettings:
    """Return the settings of the node's Faust application."""
    return AppSettings(
        group_id=config.group.id or group_of(config.region),
        partition_count=config.state.partition_count,
        bootstrap=bootstrap,
        data_dir=str(config.data_dir / "faust"),
        web_bind=config.web.bind,
        web_port=config.web.port,
        session_timeout_s=config.group.session_timeout_s,
        heartbeat_s=config.group.heartbeat_s,
        rebalance_timeout_s=config.group.rebalance_timeout_s,
        round_s=config.state.round_ms / 1_000,
    )


def console_settings(config: RegionConfig) -> ConsoleSettings:
    """Return what the node's console needs to know."""
    # A node that holds no state partitions still shows those of its region.
    modules = modules_on(config) | {"state": not is_mirror_only(config)}
    off = [name for name, is_on in modules.items() if not is_on]
    retention_s = config.state.retention_hours * 3_600
    return ConsoleSettings(config.node_name, config.web.regions, config.web.demo, retention_s, off)
