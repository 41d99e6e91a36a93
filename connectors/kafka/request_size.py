"""Keeps Produce requests within a client's `max.request.size`. Pure.

A broker closes the connection at a larger request than it takes, and says nothing. As with Kafka's
Java producer, the limit counts a request's batches, and no batch may exceed it.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

UNLIMITED_BYTES: Final = 1 << 30

_Partition = TypeVar("_Partition")
_Batch = TypeVar("_Batch")


def request_limit(client: Mapping[str, Any]) -> int:
    """Return the limit in a client's settings."""
    return int(client.get("max_request_size", UNLIMITED_BYTES))


def in_requests(
    batches: Mapping[_Partition, _Batch], size_of: Callable[[_Batch], int], limit_bytes: int
) -> list[dict[_Partition, _Batch]]:
    """Divide one batch of each partition among requests."""
    requests: list[dict[_Partition, _Batch]] = []
    room_bytes = 0
    for partition, batch in batches.items():
        if (size_bytes := size_of(batch)) > room_bytes:
            requests.append({})
            room_bytes = limit_bytes
        requests[-1][partition] = batch
        room_bytes -= size_bytes
    return requests
