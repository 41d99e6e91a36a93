"""The keys of NovaCron's deployment files, Helm values and specification.

`original_keys` has those of its Go structs. These count only in a file with a `dwcp:` block.
"""

import re
from typing import Final

_MODE: Final = "remove it: each link adapts to what it measures"
_ONE_PROTOCOL: Final = "remove it: peers agree on the protocol when they connect"
_METRICS: Final = "remove it: metrics are always at /metrics on `web.port`"
_TRACES: Final = "remove it: a node exports no traces, but keeps a record's `traceparent` header"
_LOG_LEVEL: Final = "remove it: a node logs at the level info"
_ONE_CERTIFICATE: Final = "remove it: a node shows `link.tls.cert` both as client and as server"
_OTHER_CERTIFICATE: Final = "a node's certificates are `link.tls` and `web.tls`"
_ADDRESS: Final = "a node listens at `link.listen`, and at `web.bind` and `web.port`"
_SECRETS: Final = "a node reads its secrets from files and environment variables"
_COMPONENTS: Final = ("transport", "compression", "prediction", "state_sync", "consensus")

# Other names for a key.
ALIASES: Final = {
    "security.enable_tls": "tls_enabled",
    "security.tls_cert_path": "certificate_path",
    "security.tls_key_path": "private_key_path",
    "security.tls_ca_path": "ca_path",
    "transport.tls.enabled": "tls_enabled",
    "transport.tls.cert_file": "certificate_path",
    "transport.tls.key_file": "private_key_path",
    "transport.tls.ca_file": "ca_path",
    "transport.congestion_algo": "transport.congestion_algorithm",
    "transport.congestion_control.algorithm": "transport.congestion_algorithm",
    "transport.multi_stream.min_streams": "transport.min_streams",
    "transport.multi_stream.max_streams": "transport.max_streams",
    "transport.multi_stream.pacing_rate_mbps": "transport.packet_pacing.rate_limit_mbps",
    "transport.packet_pacing.enabled": "transport.enable_pacing",
    "transport.rdma": "transport.enable_rdma",
    "compression.enable_delta": "compression.enable_delta_encoding",
    "compression.delta_encoding.enabled": "compression.enable_delta_encoding",
    "compression.dictionary.enabled": "compression.enable_dictionary",
    "prediction.bandwidth.enabled": "prediction.enabled",
    "prediction.task_partition.enabled": "partition.enabled",
    "sync.async_state.enabled": "sync.enabled",
    "consensus.protocol": "consensus.algorithm",
    "consensus.local_protocol": "consensus.algorithm",
    "consensus.regional_protocol": "consensus.algorithm",
    "consensus.global_protocol": "consensus.algorithm",
    # Helm's values
    "amst.enabled": "amst_enabled",
    "amst.min_streams": "transport.min_streams",
    "amst.max_streams": "transport.max_streams",
    "amst.buffer_size": "stream_buffer_size",
    "hde.enabled": "hde_enabled",
    "hde.compression_level": "compression_level",
    "hde.algorithm": "compression.algorithm",
    "hde.dict_size": "dictionary_size",
    "acp.enabled": "consensus.enabled",
    "acp.consensus_engine": "consensus.algorithm",
    "acp.nodes": "consensus.quorum_size",
    "acp.quorum_size": "consensus.quorum_size",
    "acp.heartbeat_interval": "consensus.heartbeat_interval",
    "acp.election_timeout": "consensus.election_timeout",
    "crdt.enabled": "sync.enabled",
    "crdt.sync_interval": "sync.sync_interval",
    "crdt.conflict_resolution": "sync.conflict_resolution",
    "networking.encryption": "tls_enabled",
    "networking.compression": "hde_enabled",
    "networking.transport": "transport.enable_rdma",
}

# What to do about a key, or a whole section, that sets nothing.
ADVICE: Final = {
    "mode": _MODE,
    "forced_mode": _MODE,
    "mode_config": _MODE,
    "enable_auto_detection": _MODE,
    "detection_interval": _MODE,
    **{f"enable_v3_{name}": _ONE_PROTOCOL for name in (*_COMPONENTS, "placement")},
    "v3_enabled": _ONE_PROTOCOL,
    "v3_rollout_percentage": _ONE_PROTOCOL,
    "rollout_percentage": _ONE_PROTOCOL,
    "log_level": _LOG_LEVEL,
    "monitoring.log_level": _LOG_LEVEL,
    "monitoring.prometheus_enabled": _METRICS,
    "monitoring.prometheus_port": _METRICS,
    "monitoring.metrics_port": _METRICS,
    "monitoring.enable_tracing": _TRACES,
    "monitoring.tracing_sample_rate": _TRACES,
    "monitoring.jaeger_endpoint": _TRACES,
    "performance": "`link.flush_ms` controls batching, and `dwcp start --workers` uses more cores",
    "transport.stream_timeout": "write `link.stall_ms`, in milliseconds",
    "amst.priority": "write `link.shares`",
    "acp.snapshot_interval": "remove it: a node decides when to take snapshots",
    "networking.mtu": "remove it: set it on the network interface",
    "security.client_cert_path": _ONE_CERTIFICATE,
    "security.client_key_path": _ONE_CERTIFICATE,
    "security.cert_path": _OTHER_CERTIFICATE,
    "security.key_path": _OTHER_CERTIFICATE,
    "security.secrets": _SECRETS,
    "security.vault_address": _SECRETS,
    "network.tls_cert_path": _OTHER_CERTIFICATE,
    "network.tls_key_path": _OTHER_CERTIFICATE,
    "network.tls.cert_file": _OTHER_CERTIFICATE,
    "network.tls.key_file": _OTHER_CERTIFICATE,
    "network.tls.ca_file": _OTHER_CERTIFICATE,
    "network.listen_address": _ADDRESS,
    "network.listen_port": _ADDRESS,
    "network.bind_port": _ADDRESS,
}

# Sections beside the block. These also bind a node, and are read like the block's own.
SHARED_SECTIONS: Final = ("security", "network")
# These configure NovaCron's own processes and pods.
FOREIGN_SECTIONS: Final = frozenset(
    {
        *("environment", "system", "initialization", "server", "database", "storage", "cache"),
        *("api", "monitoring", "orchestration", "ml"),
        *("global", "image", "replica_count", "service", "ingress", "resources", "autoscaling"),
        *("pod_disruption_budget", "security_context", "container_security_context", "regions"),
        *("liveness_probe", "readiness_probe", "persistence", "postgresql", "redis", "rbac"),
        *("service_mesh", "network_policy", "service_account", "pod_annotations", "pod_labels"),
        *("node_selector", "tolerations", "affinity", "priority_class_name", "env", "secrets"),
        "features",
    }
)


def snake_case(name: object) -> str:
    """Return a key as these tables spell it.

    Example:
        >>> snake_case("minStreams")
        'min_streams'
    """
    return re.sub(r"(?<=[a-z0-9])(?=[A-Z])|-", "_", str(name)).lower()
