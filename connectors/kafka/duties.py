"""Why a request went to its broker, and how long that broker may hold it.

A request is one of ours, or the struct that aiokafka has prepared from one of its own.
"""

from typing import Any, Final, NamedTuple

from aiokafka.client import CoordinationType

from connectors.kafka.protocol.capabilities import Api
from connectors.kafka.protocol.fetch import Fetch
from connectors.kafka.protocol.requests import Produce
from connectors.kafka.protocol.versioned import VersionedRequest
from connectors.log import TopicPartition

_OF_MEMBERS: Final = (Api.JoinGroup, Api.SyncGroup, Api.Heartbeat, Api.LeaveGroup)
_OF_OFFSETS: Final = (Api.OffsetCommit, Api.OffsetFetch)
_OF_TRANSACTIONS: Final = (
    Api.InitProducerId,
    Api.AddPartitionsToTxn,
    Api.AddOffsetsToTxn,
    Api.EndTxn,
)


class Leading(NamedTuple):
    """The broker leads a partition. The first one of a request stands for all."""

    tp: TopicPartition


class Coordinating(NamedTuple):
    """The broker coordinates a group or a transactional id."""

    kind: CoordinationType
    key: str


Duty = Leading | Coordinating


def duty_of(request: Any) -> Duty | None:
    """Return the duty that a write, a fetch or a member's request relies on."""
    is_ours = isinstance(request, VersionedRequest)
    api = request.API if is_ours else request.API_KEY
    if api in _OF_TRANSACTIONS and request.transactional_id:
        return Coordinating(CoordinationType.TRANSACTION, request.transactional_id)
    if api in (Api.Produce, Api.Fetch):
        partitions = _led_partitions(request)
        return Leading(partitions[0]) if partitions else None
    if api in _OF_MEMBERS and not is_ours:
        return Coordinating(CoordinationType.GROUP, request.group)
    if api in _OF_OFFSETS and not is_ours:
        return Coordinating(CoordinationType.GROUP, request.consumer_group)
    return None


def fetch_wait_s(request: Any) -> float:
    """Return how long a request lets the broker wait for records."""
    wait_ms = (
        request.wait_ms if isinstance(request, Fetch) else getattr(request, "max_wait_time", 0)
    )
    return wait_ms / 1_000


def _led_partitions(request: Any) -> list[TopicPartition]:
    """A fetch with a rack may have gone to a follower."""
    if isinstance(request, Produce):
        return request.partitions
    if isinstance(request, Fetch):
        return [] if request.rack else [fetch[:2] for fetch in request.partitions]
    if getattr(request, "rack_id", ""):
        return []
    return [(topic, row[0]) for topic, rows in request.topics for row in rows]
