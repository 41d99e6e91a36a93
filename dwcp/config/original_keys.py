"""Every key of NovaCron's original configuration, and what to write here instead."""

from collections.abc import Iterator
from typing import Any, Final

_LOG_WAITS: Final = "remove it: regions catch up from Kafka, see `state.retention_hours`"
_NO_BUFFERS: Final = "remove it: the kernel sizes socket buffers"
_ALWAYS: Final = "remove it: always on"
_AUTOMATIC: Final = "keep it in a `dwcp:` block, for automatic baselines"
_INTERVAL: Final = f"write `baselines.interval_s`, in seconds; or {_AUTOMATIC}"

ORIGINAL_KEYS: Final[dict[str, str]] = {
    "enabled": "write `link.enabled`",
    "version": "remove it: peers agree on the protocol when they connect",
    "cluster_id": "write `region`; the federation's name is `cluster`",
    "datacenter": "remove it: write `node`, the name of this node",
    # dwcp, of the federation
    "hde_enabled": "write `hde.enabled`",
    "dictionary_size": "write `baselines.size_kib`, in KiB",
    "baseline_interval": _INTERVAL,
    "compression_level": "write `hde.compression_level`",
    "compression_ratio": "remove it: the ratio is measured, see `dwcp status`",
    "amst_enabled": "write `link.data_streams_max: 1` for a single stream",
    "data_streams": "write `link.data_streams_max`; the count adapts up to it",
    "stream_buffer_size": _NO_BUFFERS,
    "connection_timeout": "write `link.connect_ms`, in milliseconds",
    "keepalive_interval": "write `link.heartbeat_ms`; presets leave 1 s, so that a dead link is "
    "noticed within 5 s",
    "retry_interval": "remove it: links reconnect within a second",
    "max_retries": "remove it: links retry indefinitely",
    "bandwidth_threshold": "write `hde.bandwidth_threshold`",
    "adaptive_mode": "remove it: `hde.bandwidth_threshold: 1` never adapts",
    "latency_threshold": "remove it: the encoding depends on utilisation, not latency",
    "partition_tolerance": _ALWAYS,
    "buffer_size": _LOG_WAITS,
    "recovery_timeout": _LOG_WAITS,
    # the federation itself
    "sync_interval": "write `link.flush_ms`: changes are sent as they are written",
    "sync_batch_size": "remove it: `link.flush_ms` controls batching",
    "eventual_consistency": "write `consensus.scopes`: global key-spaces converge, regional ones "
    "are linearizable",
    "consensus_timeout": "remove it: 5 s, and a quorum never waits for another region",
    "log_batch_size": "remove it: `link.flush_ms` controls batching",
    "log_compression": "write `hde.enabled`",
    "resource_sharing": "remove it: only offered resources are shared",
    "share_threshold": "remove it: each offer states its amount",
    "borrowing_enabled": "remove it: lending needs a grant",
    "migration_enabled": "remove it: nothing moves before `dwcp move`",
    "live_migration": "remove it: `dwcp move` moves running guests",
    "migration_timeout": "remove it: `dwcp move` resumes after any interruption",
    "tls_enabled": "write `link.tls`; without encryption `link.plain`",
    "mutual_tls": "remove it: links with `link.tls` always check both certificates",
    "certificate_path": "write `link.tls.cert`",
    "private_key_path": "write `link.tls.key`",
    "ca_path": "write `link.tls.ca`",
    "metrics_enabled": _ALWAYS,
    "metrics_interval": "remove it: metrics are read when Prometheus asks",
    "tracing_enabled": "remove it: a `traceparent` header is kept with its record",
    "cluster_endpoints": "write `peers`: {us-east: 'host:port'}",
    # the transport
    "transport.min_streams": "write `link.data_streams_min`",
    "transport.max_streams": "write `link.data_streams_max`",
    "transport.initial_streams": "write `link.data_streams_min`",
    "transport.stream_scaling_factor": "remove it: the stream count adapts automatically",
    "transport.congestion_algorithm": "write `link.congestion_control`",
    "transport.enable_ecn": "remove it: set sysctl net.ipv4.tcp_ecn",
    "transport.send_buffer_size": _NO_BUFFERS,
    "transport.recv_buffer_size": _NO_BUFFERS,
    "transport.connect_timeout": "write `link.connect_ms`, in milliseconds",
    "transport.read_timeout": "write `link.silence_ms`, in milliseconds",
    "transport.write_timeout": "write `link.stall_ms`, in milliseconds",
    "transport.enable_rdma": "remove it: links are TCP",
    "transport.rdma_device": "remove it: links are TCP",
    "transport.rdma_port": "remove it: links are TCP",
    "transport.enable_pacing": "write `link.pacing_mbit_s`; 0: none",
    "transport.pacing_rate": "write `link.pacing_mbit_s`, in Mbit/s",
    # compression
    "compression.enabled": "write `hde.enabled`",
    "compression.algorithm": "remove it: it is zstd",
    "compression.level": "write `hde.compression_level`: 0 none, 1 fast, 3 balanced, 9 most",
    "compression.enable_delta_encoding": "write `hde.bandwidth_threshold: 1` to turn deltas off",
    "compression.baseline_interval": _INTERVAL,
    "compression.max_delta_chain": "write `baselines.chain_max`",
    "compression.delta_algorithm": "remove it: each unit says how it is encoded",
    "compression.enable_dictionary": f"remove it, or {_AUTOMATIC}",
    "compression.dictionary_update_interval": "write `baselines.interval_s`, in seconds",
    "compression.enable_adaptive": "write `hde.bandwidth_threshold: 1` to turn it off",
    "compression.adaptive_threshold": "write `hde.bandwidth_threshold`",
    "compression.min_compression_ratio": "remove it: incompressible data is sent raw",
    "compression.enable_baseline_sync": _ALWAYS,
    "compression.baseline_sync_interval": "write `baselines.interval_s`, in seconds",
    "compression.enable_pruning": _ALWAYS,
    "compression.pruning_interval": "write `baselines.memory_mib`: the oldest is evicted first",
    # prediction
    "prediction.enabled": "write `forecast.enabled`",
    "prediction.model_type": "choose a model with `forecast.model`",
    "prediction.prediction_horizon": "remove it: horizons are 5, 15, 30 and 60 s",
    "prediction.update_interval": "remove it: every sample of a link updates its forecast",
    "prediction.history_window": "remove it: the weight of older samples decays",
    "prediction.confidence_level": "remove it: the interval is 80 %",
    # synchronisation
    "sync.enabled": "write `state.replicated`",
    "sync.sync_interval": "write `link.flush_ms`: changes are sent as they are written",
    "sync.max_staleness": "remove it: each read sets `max_staleness_s`",
    "sync.conflict_resolution": "remove it: the type of a field decides, and `state.merges`",
    "sync.enable_versioning": _ALWAYS,
    # consensus; `consensus.enabled` means the same here
    "consensus.algorithm": "write `consensus.scopes`: global, regional or local by key-space",
    "consensus.quorum_size": "write `state.replication_factor`, or list `consensus.local.peers`",
    "consensus.election_timeout": "remove it: a leader is replaced within seconds",
    "consensus.heartbeat_interval": "remove it: a leader is replaced within seconds",
    "consensus.adaptive_mode": "remove it: a key-space keeps its scope",
    # partitioning of tasks
    "partition.enabled": "write `placement.enabled`",
    "partition.algorithm": "remove it: the planner is always hierarchical",
    "partition.rebalance_threshold": "write `placement.rebalance_above`",
    "partition.rebalance_interval": "write `placement.interval_s`, in seconds",
    "partition.locality_weight": "remove it: costs follow the measured link rates",
}


def original_keys(path: str, value: Any) -> Iterator[tuple[str, Any, str]]:
    """Yield the keys of the first DWCP in an unknown part of a configuration.

    Args:
        path: Where that part is.
        value: What stands there.

    Yields:
        Each key, its value, and what to write instead.
    """
    known = path.removeprefix("dwcp.")
    if known in ORIGINAL_KEYS:
        yield path, value, f"a NovaCron key outside a `dwcp:` block: {ORIGINAL_KEYS[known]}"
    elif isinstance(value, dict):
        for name, one in value.items():
            yield from original_keys(f"{path}.{name}", one)
