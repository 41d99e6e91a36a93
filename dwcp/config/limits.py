"""What is bounded besides the settings: fixed limits, where they stand, and what happens there.

The values are read from the modules that enforce them, so this table cannot lie about them.
"""

import importlib
from dataclasses import fields
from typing import Any, Final, NamedTuple


class Limit(NamedTuple):
    """A fixed limit.

    Attributes:
        place: `module:NAME` of the constant that enforces it, or `module:Class.field` of a default.
        meaning: What it bounds, with the unit, and what happens at it.
    """

    place: str
    meaning: str

    @property
    def value(self) -> float:
        """Return the limit as the enforcing module has it."""
        module, _, names = self.place.partition(":")
        name, _, field = names.partition(".")
        found: Any = getattr(importlib.import_module(module), name)
        if field:  # a setting of a dataclass that no operator sets
            found = {each.name: each.default for each in fields(found)}[field]
        limit: float = found[-1] if isinstance(found, tuple) else found
        return limit


_PLACES: Final = {
    "record.bytes": (
        "streams.topics:RECORD_BYTES_MAX",
        "of a record in `dwcp.state`; the producer splits batches, one larger change is refused",
    ),
    "record.shipped_bytes": (
        "streams.topics:SHIPPED_BYTES_MAX",
        "of a record that links carry; a larger one goes to the dead letters in every region",
    ),
    "record.deadletter_bytes": (
        "streams.topics:DEADLETTER_VALUE_BYTES_MAX",
        "of a record's value in its dead letter; the rest is cut, its size is told",
    ),
    "record.deadletter_key_bytes": (
        "streams.state.dead_letters:KEY_BYTES_MAX",
        "of a record's key in its dead letter; the rest is cut",
    ),
    "record.deadletter_header_bytes": (
        "streams.state.dead_letters:HEADER_BYTES_MAX",
        "of a record's headers in its dead letter; further ones are left out",
    ),
    "change.entity_id_bytes": (
        "schemas.changes:ENTITY_ID_BYTES_MAX",
        "of an entity's id; a longer one is refused",
    ),
    "change.depth": (
        "schemas.changes:DEPTH_MAX",
        "objects and arrays in each other; a deeper document is refused",
    ),
    "change.drift_ms": (
        "schemas.changes:DRIFT_MS_MAX",
        "ms a change's time may be ahead of its append time; else to the dead letters",
    ),
    "change.amount": (
        "schemas.changes:AMOUNT_MAX",
        "that one change may add to a counter; a larger one is refused",
    ),
    "producer.pending_changes": (
        "connectors.producer:ProducerSettings.pending_changes_max",
        "changes of one producer that are not durable yet; its callers wait",
    ),
    "producer.batch_changes": (
        "connectors.producer:ProducerSettings.batch_changes_max",
        "changes in one record; more go as several",
    ),
    "batch.expanded_bytes": (
        "connectors.record_batch:EXPANDED_BYTES_MAX",
        "of a batch once decompressed; a larger one is mirrored only if it need not be opened",
    ),
    "append.timeout_s": (
        "connectors.kafka.log:APPEND_TIMEOUT_S",
        "seconds an append goes on trying; then its outcome is unknown",
    ),
    "append.batch_bytes": (
        "connectors.kafka.batches:BATCH_BYTES",
        "of one batch of Kafka's; more go as several",
    ),
    "append.transaction_bytes": (
        "connectors.kafka.writer:GROUP_BYTES",
        "that appends share one transaction up to; others wait for the next",
    ),
    "append.group_bytes": (
        "streams.gossip.io.replica_writer:GROUP_BYTES",
        "raw, of a link's units that are appended together; others wait for the next",
    ),
    "frame.payload_bytes": (
        "transport.frame:PAYLOAD_BYTES_MAX",
        "of a control message; a larger one ends the session",
    ),
    "frame.unit_bytes": (
        "transport.frame:UNIT_FRAME_BYTES_MAX",
        "of a unit's frame; a larger unit goes in several, a larger frame ends the session",
    ),
    "flow.frames_ahead": (
        "transport.amst.limits:FRAMES_AHEAD_MAX",
        "frames of a flow that are not reported yet; the sender waits",
    ),
    "listener.connections": (
        "transport.aio.listener:CONNECTIONS_MAX",
        "connections at the link's port; further are closed",
    ),
    "listener.half_open": (
        "transport.aio.listener:HALF_OPEN_MAX",
        "of them that have not said yet who they are; the oldest is closed",
    ),
    "listener.sessions": (
        "streams.links.io.listener:SESSIONS_MAX",
        "sessions of peers; further are refused by name",
    ),
    "listener.data_streams": (
        "streams.links.io.listener:DATA_STREAMS_MAX",
        "data streams of all sessions, a thread each; further are refused by name",
    ),
    "session.data_streams": (
        "streams.links.io.inbound:STREAMS_MAX",
        "data streams of one session, retiring ones too; further are refused by name",
    ),
    "link.retry_s": (
        "streams.links.io.dialler:BACKOFF_S",
        "seconds between attempts to reach a peer, at most; for ever",
    ),
    "link.refused_retry_s": (
        "streams.links.io.dialler:REFUSED_S",
        "seconds between attempts after a peer refused; for ever",
    ),
    "deadletter.retry_s": (
        "streams.state.io.dead_letter_writer:RETRY_S",
        "seconds between attempts to write a dead letter; for ever, its partition waits",
    ),
    "baselines.retry_s": (
        "dwcp.node.baselines:RETRY_S",
        "seconds between attempts to read the directory of baselines; for ever",
    ),
    "move.extents_ahead": (
        "streams.move.io.receiving:AHEAD",
        "extents of an image, 4 MiB each, that are asked for and not written; the source waits",
    ),
    "move.incoming": (
        "streams.move.io.receiving:INCOMING_MAX",
        "images on their way into a node; further are refused by name",
    ),
    "move.waiting": (
        "streams.move.io.mover:MOVES_MAX",
        "images that wait to leave a node; further are refused by name",
    ),
    "link.decisions": (
        "transport.amst.stream_count:DECISIONS_MAX",
        "changes of the number of data streams that are remembered",
    ),
    "link.unsent_bytes": (
        "transport.aio.wire:UNSENT_BYTES_MAX",
        "queued for a control connection; then it ends",
    ),
    "hde.rows": (
        "transport.hde.delta:ROWS_MAX",
        "records and changes of a unit of typed differences; a larger one uses the window",
    ),
    "keys.value_chars": (
        "streams.web.consensus:VALUE_CHARS_MAX",
        "of a linearizable key's value; a larger one is refused",
    ),
    "keys.state_chars": (
        "streams.consensus.machine:STATE_CHARS_MAX",
        "of all keys and values of a consensus group; then writes are refused",
    ),
    "keys.sessions": (
        "streams.consensus.machine:SESSIONS_MAX",
        "client sessions of a group; the one that was silent longest is closed",
    ),
    "keys.waiting": (
        "streams.consensus.agent:WAITING_MAX",
        "requests that wait for a group; further get 503",
    ),
    "keys.watching": (
        "streams.web.consensus:WAITING_MAX",
        "clients that wait for a key to change, as for a lock; further get 503 and ask again",
    ),
    "http.body_bytes": (
        "streams.app:BODY_BYTES_MAX",
        "of a request, decompressed; a larger one gets 413",
    ),
    "http.wait_s": (
        "streams.web.state.reading:WAIT_S",
        "seconds that a read waits for what its token or bound asks for; then 503",
    ),
    "http.versions": (
        "streams.state.entity:PLACES_MAX",
        "last writes of an entity that are remembered",
    ),
    "http.changes_per_post": (
        "streams.web.state.writing:CHANGES_PER_POST_MAX",
        "changes of one POST; more get 400",
    ),
    "http.watchers": (
        "streams.web.routes:WATCHERS_MAX",
        "clients that watch; further get 503",
    ),
    "http.watch_pending": (
        "streams.web.state.watching:WATCH_PENDING_MAX",
        "entities that a slow watcher has not read; then its watch ends",
    ),
    "http.waiting": (
        "streams.web.server.site:WAITING_MAX",
        "connections that have shown no rights yet; the oldest is closed",
    ),
    "file.settings_bytes": (
        "dwcp.inputs.files:SETTINGS_BYTES_MAX",
        "of a configuration, key or secret file, unpacked",
    ),
    "file.data_bytes": ("dwcp.inputs.files:DATA_BYTES_MAX", "of a trace or task graph, unpacked"),
    "file.avro_bytes": (
        "streams.placement.avro_graphs:AVRO_BYTES_MAX",
        "of a task graph in Avro, unpacked",
    ),
    "file.yaml_depth": ("schemas.text.strict_yaml:DEPTH_MAX", "levels of nesting in YAML"),
    "file.yaml_values": (
        "schemas.text.strict_yaml:VALUES_MAX",
        "keys and values in YAML, aliases expanded; 100 characters of text count as one more",
    ),
    "file.config_errors": (
        "dwcp.config.loading:PROBLEMS_MAX",
        "errors that `dwcp config check` lists at once",
    ),
    "file.json_depth": ("schemas.text.strict_json:DEPTH_MAX", "levels of nesting in JSON"),
    "file.json_containers": (
        "schemas.text.strict_json:CONTAINERS_MAX",
        "objects and arrays in a JSON file or line, counted by opening brackets",
    ),
    "file.json_values": (
        "schemas.text.strict_json:VALUES_MAX",
        "values in a JSON file or line, counted by commas",
    ),
    "file.document_line_chars": (
        "schemas.text.decoding:LINE_CHARS_MAX",
        "of a line of documents; lines are streamed, so there may be any number",
    ),
    "file.blank_chars": (
        "dwcp.inputs.documents:BLANK_CHARS_MAX",
        "of blank lines between two documents",
    ),
    "file.table_lines": (
        "schemas.text.tables:LINES_MAX",
        "lines of a trace, edge list or METIS file",
    ),
    "file.table_line_chars": (
        "schemas.text.tables:LINE_CHARS_MAX",
        "of a line in a trace or edge list",
    ),
    "file.metis_line_chars": (
        "streams.placement.metis:LINE_CHARS_MAX",
        "of a line in a METIS file",
    ),
    "file.metis_edges": ("streams.placement.metis:EDGES_MAX", "edges in a METIS file"),
    "file.tasks": ("streams.placement.graph:TASKS_MAX", "tasks in a graph"),
}

LIMITS: Final = {name: Limit(*entry) for name, entry in _PLACES.items()}


def limit_values() -> dict[str, Any]:
    """Return every fixed limit's value by name."""
    return {name: limit.value for name, limit in LIMITS.items()}


def limits_table() -> str:
    """Return the table of `docs/configuration.md`; a test fails when the page is stale."""
    lines = ["| limit | value | meaning |", "|---|---|---|"]
    lines += [f"| `{n}` | {limit.value:,} | {limit.meaning} |" for n, limit in LIMITS.items()]
    return "\n".join(lines) + "\n"
