"""The operations by which a region chooses its peers. All its nodes follow."""

from typing import Final, Literal, NotRequired

from typing_extensions import TypedDict

from streams.web.api.common import MayBeOff
from streams.web.api.fields import Body, Items
from streams.web.api.operation import Answer, Data, Operation


class PeerLink(TypedDict):
    """This node's link to one address."""

    address: str
    state: str
    error: str


class _Membership(TypedDict):
    region: str
    addresses: list[str]
    state: Literal["linked", "left", "evicted"]


class Peer(_Membership):
    """A region that is, or was, linked directly. Addresses that `join` stored override the file."""

    stored_addresses: list[str]
    file_addresses: list[str]
    links: list[PeerLink]
    is_tentative: NotRequired[Literal[True]]
    """It has joined tentatively and never answered, so it is not among `regions`"""


_In = TypedDict("_In", {"in": str})


class PeerChanged(_Membership, _In):
    """What the region `in` now holds about a peer."""


class KnownRegion(TypedDict):
    """Another region, perhaps reached only by gossip."""

    region: str
    state: Literal["active", "not_replicated", "left", "evicted"]
    has_route: bool
    neighbours: list[str] | None


class StateTransfer(TypedDict):
    """A partition whose state is being taken from a peer, or given to one."""

    partition: int
    peer: str
    buckets: int
    buckets_left: int
    bytes: int


class Federation(MayBeOff):
    """The node's region, and all others."""

    region: str
    peers: list[Peer]
    regions: list[KnownRegion]
    taking_state: list[StateTransfer]
    giving_state: list[StateTransfer]


class NamedRegion(Body, extra="forbid"):
    """Another region."""

    region: str


class JoinRequest(NamedRegion):
    """A region, and where its nodes listen."""

    addresses: Items[str]
    from_file: bool = False
    is_tentative: bool = False
    """A new region is dialled, but counts for no read or log until it first answers"""


class EvictionRequest(NamedRegion):
    """A region that is gone for good."""

    if_silent: bool = False
    """Has no effect"""
    accept_missing: bool = False
    """End this region's warning about changes of it that are missing"""


class NamedNodes(Body, extra="forbid"):
    """Nodes of this region."""

    nodes: Items[str]


class NodesRetired(TypedDict):
    """The named nodes that had bound their region until now."""

    region: str
    retired: list[str]


FEDERATION: Final = Operation(
    "GET",
    "/federation",
    "Every other region, with its addresses and the links to it",
    answers={200: Answer(Federation)},
    permission=Data.NONE,
)
JOIN: Final = Operation(
    "POST",
    "/federation/join",
    "Link this region with another one",
    description="Addresses are stored, and override `peers`. An empty list keeps those that were "
    "stored, unless `from_file` is true. The one address `dials-in` marks a region that cannot be "
    "dialled, and opens all connections.",
    body=JoinRequest,
    example={"region": "sa-east", "addresses": ["link.sa-east.example:7400"]},
    answers={200: Answer(PeerChanged)},
)
LEAVE: Final = Operation(
    "POST",
    "/federation/leave",
    "End the links with another region; it may join again",
    body=NamedRegion,
    example={"region": "sa-east"},
    answers={200: Answer(PeerChanged)},
)
RETIRE: Final = Operation(
    "POST",
    "/federation/retire",
    "Stop counting the restrictions and releases of this region's nodes that are gone",
    description="A node that runs is refused. One that starts again binds the region again.",
    body=NamedNodes,
    example={"nodes": ["eu-west-2"]},
    answers={200: Answer(NodesRetired)},
)
EVICT: Final = Operation(
    "POST",
    "/federation/evict",
    "Remove a region permanently; its name cannot be reused",
    description="A region that this node still hears from is refused, unless it has left.",
    body=EvictionRequest,
    example={"region": "sa-east"},
    answers={200: Answer(PeerChanged)},
)
