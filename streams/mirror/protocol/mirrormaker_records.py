"""Heartbeats and checkpoints as MirrorMaker 2 names and encodes them. Pure.

==========  =================================  ======================================
record      key                                value, after the version (int16, 0)
==========  =================================  ======================================
heartbeat   source alias, target alias         timestamp (int64)
checkpoint  group, topic, partition (int32)    upstream and downstream offset (int64),
                                               commit metadata
==========  =================================  ======================================

Strings are UTF-8 after an int16 length. Kafka's reader fails on a tombstone, so a checkpoint is
withdrawn by one that points to the start of the partition.
"""

import struct
from collections.abc import Iterable
from typing import Final, NamedTuple

from connectors.log import LogRecord, NewRecord

HEARTBEATS: Final = "heartbeats"
_VERSION: Final = 0
_STRING_BYTES_MAX: Final = 32_767
_TOPIC_ID: Final = "dwcp.topic_id"  # a header; MirrorMaker's tools read none
_OFFSETS: Final = struct.Struct(">hqq")


class MirrorMakerTopics(NamedTuple):
    """What a region writes about one source region."""

    source_alias: str
    target_alias: str
    separator: str = "."
    heartbeats: bool = True
    heartbeat_interval_s: float = 1.0
    checkpoints: bool = True
    checkpoint_interval_s: float = 60.0
    sync_group_offsets: bool = True

    @property
    def checkpoint_topic(self) -> str:
        """The name under the default and the identity policy."""
        return self.separator.join((self.source_alias, "checkpoints", "internal"))

    @property
    def heartbeat_keys(self) -> dict[str, bytes]:
        """The key in each heartbeat topic.

        Kafka finds upstream clusters by the name of the prefixed one. MirrorMaker fills that from
        the source's `heartbeats`, which the opposite flow writes, so its aliases are swapped.
        """
        if not self.heartbeats:
            return {}
        source, target = _string(self.source_alias), _string(self.target_alias)
        prefixed = self.source_alias + self.separator + HEARTBEATS
        return {prefixed: target + source, HEARTBEATS: source + target}

    @property
    def names(self) -> list[str]:
        """All topics that are written."""
        return [*self.heartbeat_keys, *([self.checkpoint_topic] if self.checkpoints else [])]


def is_mirrormakers(topic: str, flows: Iterable[MirrorMakerTopics]) -> bool:
    """Tell whether MirrorMaker 2 gives a topic this name, with a dot or a flow's separator."""
    for separator in {".", *(flow.separator for flow in flows)}:
        is_heartbeats = (separator + topic).endswith(separator + HEARTBEATS)
        is_checkpoints = topic.endswith(f"{separator}checkpoints{separator}internal")
        is_bookkeeping = topic.startswith("mm2-") and topic.endswith(f"{separator}internal")
        if is_heartbeats or is_checkpoints or is_bookkeeping:
            return True
    return False


class CheckpointKey(NamedTuple):
    """A group in a partition, named as in the cluster that holds the checkpoint."""

    group: str
    topic: str
    partition: int


class GroupCheckpoint(NamedTuple):
    """A group's offset at its home and here; `topic_id` is empty in MirrorMaker's own."""

    upstream: int
    downstream: int
    metadata: str = ""
    topic_id: str = ""


def heartbeat_record(key: bytes, time_ms: int) -> NewRecord:
    """Encode a heartbeat."""
    return NewRecord(key, struct.pack(">hq", _VERSION, time_ms), record_time_ms=time_ms)


def checkpoint_record(key: CheckpointKey, checkpoint: GroupCheckpoint) -> NewRecord:
    """Encode a checkpoint."""
    return NewRecord(
        _string(key.group) + _string(key.topic) + struct.pack(">i", key.partition),
        _OFFSETS.pack(_VERSION, *checkpoint[:2]) + _string(checkpoint.metadata),
        ((_TOPIC_ID, checkpoint.topic_id.encode()),),
    )


def read_checkpoint(record: LogRecord) -> tuple[CheckpointKey, GroupCheckpoint] | None:
    """Decode a checkpoint; None for any other record."""
    value = record.value or b""
    try:
        group, rest = _read_string(record.key or b"")
        topic, rest = _read_string(rest)
        (partition,) = struct.unpack(">i", rest)
        version, upstream, downstream = _OFFSETS.unpack_from(value)
        metadata, _ = _read_string(value[_OFFSETS.size :])
        topic_id = dict(record.headers).get(_TOPIC_ID, b"").decode()
    except (struct.error, ValueError):
        return None
    checkpoint = GroupCheckpoint(upstream, downstream, metadata, topic_id)
    return (CheckpointKey(group, topic, partition), checkpoint) if version == _VERSION else None


def fitting(metadata: str) -> str:
    """Return commit metadata, or nothing if the format cannot hold it."""
    return metadata if len(metadata.encode()) <= _STRING_BYTES_MAX else ""


def _string(text: str) -> bytes:
    data = text.encode()
    return struct.pack(">h", len(data)) + data


def _read_string(data: bytes) -> tuple[str, bytes]:
    (length,) = struct.unpack_from(">H", data)
    (text,) = struct.unpack_from(f"{length}s", data, 2)
    return text.decode(), data[2 + length :]
