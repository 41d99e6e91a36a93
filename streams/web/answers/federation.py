"""Answers about other regions, and the resources shared with them."""

from typing import NotRequired

from typing_extensions import TypedDict

from streams.web.api.common import MayBeOff


class Counters(TypedDict):
    """Counts since the node started."""

    total_bytes_sent: int
    total_bytes_received: int
    compression_ratio: float | None
    sync_operations: int
    sync_failures: int
    baseline_refreshes: int
    delta_applications: int
    error_count: int


class PeerFigures(TypedDict):
    """The links to one peer."""

    utilisation: float
    utilisation_is_upper_bound: bool
    saturated_share: float
    compression_ratio: float | None
    sync_success: float
    baselines_per_hour: float
    partition_events: int


class FederationMetrics(MayBeOff):
    """One node's counters, and its figures by peer."""

    region: str
    node: str
    counters: Counters
    clusters: dict[str, PeerFigures]


class Granted(TypedDict):
    """The request's document, and its lender."""

    id: str
    region: str
    kind: str
    amount: int
    granted_by: str
    expires_ms: NotRequired[int]
    """Unix time; absent if another region granted first"""


class Released(TypedDict):
    """`released` says whether the grant still held."""

    id: str
    released: bool


class Grant(TypedDict):
    """An amount lent to a region until a Unix time."""

    to: str
    amount: int
    expires_ms: int


class Account(TypedDict):
    """What a region lends of one kind, with its grants by request."""

    region: str
    kind: str
    offered: int
    granted: int
    free: int
    grants: dict[str, Grant]
