"""Requests about consumer groups, in versions that aiokafka lacks or misreads."""

from collections.abc import Sequence
from io import BytesIO
from typing import Any, Final, NamedTuple

from aiokafka.protocol.types import Boolean, Bytes, Int8, Int16, Int32, Int64, Schema

from connectors.kafka.protocol.capabilities import Api
from connectors.kafka.protocol.topic_ids import NOT_REPORTED
from connectors.kafka.protocol.versioned import Decoder, Version, VersionedRequest, schema
from connectors.kafka.protocol.wire import Remembered, UsualTail

_MANY_GROUPS_FROM: Final = 8  # of OffsetFetch


class ListGroups(VersionedRequest):
    """Lists the groups that a broker coordinates; their states are None before version 4."""

    API, VERSIONS, FLEXIBLE_FROM = Api.ListGroups, range(5), 3

    @staticmethod
    def request(v: Version) -> Schema:
        """See `VersionedRequest`."""
        return schema(states=v.since(4, v.array(v.text)), tags=v.tags)

    @staticmethod
    def response(v: Version) -> Schema:
        """See `VersionedRequest`."""
        return schema(
            throttle_time_ms=v.since(1, Int32, 0),
            error_code=Int16,
            groups=v.array(
                group=v.text, protocol_type=v.text, state=v.since(4, v.text), tags=v.tags
            ),
            tags=v.tags,
        )


class DescribeGroups(VersionedRequest):
    """Version 3 says what we may do with a group (KIP-430)."""

    API, VERSIONS = Api.DescribeGroups, range(4)

    @staticmethod
    def request(v: Version) -> Schema:
        """See `VersionedRequest`."""
        return schema(groups=v.array(v.text), with_operations=v.since(3, Boolean))

    @staticmethod
    def response(v: Version) -> Schema:
        """See `VersionedRequest`."""
        members = v.array(
            member_id=v.text, client_id=v.text, host=v.text, metadata=Bytes, assignment=Bytes
        )
        return schema(
            throttle_time_ms=v.since(1, Int32, 0),
            groups=v.array(
                error_code=Int16,
                group=v.text,
                state=v.text,
                protocol_type=v.text,
                protocol=v.text,
                members=members,
                authorized_operations=v.since(3, Int32, NOT_REPORTED),
            ),
        )


class FindCoordinator(VersionedRequest):
    """Finds that of one group or transactional id."""

    API, VERSIONS = Api.FindCoordinator, (1, 2)

    @staticmethod
    def request(v: Version) -> Schema:
        """See `VersionedRequest`."""
        return schema(key=v.text, kind=Int8)

    @staticmethod
    def response(v: Version) -> Schema:
        """See `VersionedRequest`."""
        return schema(
            throttle_time_ms=Int32,
            error_code=Int16,
            message=v.text,
            node_id=Int32,
            host=v.text,
            port=Int32,
        )


class FindCoordinators(VersionedRequest):
    """Version 4 takes many keys (KIP-699)."""

    API, VERSIONS, FLEXIBLE_FROM = Api.FindCoordinator, (4,), 3

    @staticmethod
    def request(v: Version) -> Schema:
        """See `VersionedRequest`."""
        return schema(kind=Int8, keys=v.array(v.text), tags=v.tags)

    @staticmethod
    def response(v: Version) -> Schema:
        """See `VersionedRequest`."""
        coordinator = schema(
            node_id=Int32, host=v.text, port=Int32, error_code=Int16, message=v.text, tags=v.tags
        )
        return schema(
            throttle_time_ms=Int32,
            coordinators=v.array(Remembered(schema(key=v.text), coordinator)),
            tags=v.tags,
        )


class _OneGroup(NamedTuple):
    """A response to an older OffsetFetch, in the shape of version 8."""

    throttle_time_ms: int
    groups: list[tuple[Any, ...]]


class OffsetFetch(VersionedRequest):
    """Version 8 takes many groups (KIP-709); a group's topics are None for all.

    From version 7 it can refuse offsets that an open transaction is about to replace (KIP-447).
    """

    API, VERSIONS, FLEXIBLE_FROM = Api.OffsetFetch, range(2, 9), 6
    groups: Sequence[tuple[str, Any, Any]]

    def usable_versions(self) -> Sequence[int]:
        """See `VersionedRequest`."""
        return self.VERSIONS if len(self.groups) == 1 else (_MANY_GROUPS_FROM,)

    @staticmethod
    def request(v: Version) -> Schema:
        """See `VersionedRequest`."""
        topics = v.array(topic=v.text, partitions=v.array(Int32), tags=v.tags)
        group = schema(group=v.text, topics=topics, tags=v.since(_MANY_GROUPS_FROM, v.tags))
        return schema(
            groups=v.array(group) if v.number >= _MANY_GROUPS_FROM else _Only(group),
            require_stable=v.since(7, Boolean),
            tags=v.tags,
        )

    @staticmethod
    def response(v: Version) -> Schema:
        """See `VersionedRequest`."""
        tail = schema(metadata=v.text, error_code=Int16, tags=v.tags)
        layout = ">iq4x" if v.number >= 5 else ">iq"  # noqa: PLR2004 - it adds a leader epoch
        partition = UsualTail(layout, tail, ("", 0, {}))  # begins with partition and offset
        topics = v.array(topic=v.text, partitions=v.array(partition), tags=v.tags)
        group = schema(topics=topics, error_code=Int16, tags=v.tags)
        if v.number < _MANY_GROUPS_FROM:
            return schema(throttle_time_ms=v.since(3, Int32, 0), group=group)
        return schema(
            throttle_time_ms=Int32,
            groups=v.array(Remembered(schema(group=v.text), group)),
            tags=v.tags,
        )

    def decoder(self, version: Version) -> Any:
        """See `VersionedRequest`."""
        kind = super().decoder(version)

        def decode(data: BytesIO) -> _OneGroup:
            response = kind.decode(data)
            return _OneGroup(response.throttle_time_ms, [(self.groups[0][0], *response.group)])

        return kind if version.number >= _MANY_GROUPS_FROM else Decoder(decode)


class _Only(NamedTuple):
    """Sends the only entry of a list in place of an array."""

    entry: Schema

    def encode(self, entries: Sequence[Any]) -> Any:
        return self.entry.encode(*entries)


class DescribeShareGroupOffsets(VersionedRequest):
    """Lists the partitions of share groups (KIP-932); only brokers with such groups get it."""

    API, VERSIONS, FLEXIBLE_FROM = Api.DescribeShareGroupOffsets, (0,), 0

    @staticmethod
    def request(v: Version) -> Schema:
        """A group's topics are always None, for all."""
        return schema(groups=v.array(group=v.text, topics=v.array(), tags=v.tags), tags=v.tags)

    @staticmethod
    def response(v: Version) -> Schema:
        """See `VersionedRequest`."""
        partitions = v.array(
            partition=Int32,
            start_offset=Int64,
            leader_epoch=Int32,
            error_code=Int16,
            message=v.text,
            tags=v.tags,
        )
        topics = v.array(
            topic=v.text, id_high=Int64, id_low=Int64, partitions=partitions, tags=v.tags
        )
        return schema(
            throttle_time_ms=Int32,
            groups=v.array(
                group=v.text, topics=topics, error_code=Int16, message=v.text, tags=v.tags
            ),
            tags=v.tags,
        )
