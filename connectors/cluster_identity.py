"""Keeps a client with the Kafka cluster that answered it first.

An address proves nothing. Operators point a bootstrap name at the standby's Kafka, and a dead
broker's address may go to a broker of another cluster. So each new connection is checked before it
carries a request, and all connections of one client share a `ClusterIdentity`.

The cluster id usually decides. But container images share one id, and some services give none. The
region that `dwcp.region` names then tells clusters apart. That topic's id spares reading it again.

If only our cluster has a readable `dwcp.region`, the brokers' addresses decide. Clusters without
distinct ids look alike if the first had no `dwcp.region`, or the login may not describe it. A proxy
that changes clusters behind an open connection goes unnoticed.
"""

import threading
import time
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from schemas.addresses import join_address

IDENTITY: Final = "cluster_identity"  # the key of a `ClusterIdentity` in a client's settings
REMEMBERED_S: Final = 60.0  # for how long a refused cluster is reported
WAITING_S: Final = 10.0  # a client that waits for its cluster tries more often than this

Address = tuple[str, int]


class ClusterTraits(NamedTuple):
    """What a broker says about its cluster. What it does not say is empty.

    Attributes:
        topic_id: Of `dwcp.region`.
        region: The one that this topic names.
        brokers: Their advertised addresses.
    """

    cluster_id: str
    topic_id: str = ""
    region: str = ""
    brokers: tuple[Address, ...] = ()

    def __str__(self) -> str:
        """Name the cluster in a message."""
        name = f"cluster {self.cluster_id}" if self.cluster_id else "a cluster without an id"
        return f"{name} (region {self.region})" if self.region else name

    def has_other_id(self, other: "ClusterTraits") -> bool:
        """Tell whether the cluster ids prove that these are two clusters."""
        return bool(self.cluster_id and other.cluster_id) and self.cluster_id != other.cluster_id

    def shares_topic(self, other: "ClusterTraits") -> bool:
        """Tell whether both have the very same `dwcp.region`."""
        return bool(self.topic_id) and self.topic_id == other.topic_id

    def shares_broker(self, other: "ClusterTraits") -> bool:
        """Tell whether both list a broker at the same address."""
        return not {*self.brokers}.isdisjoint(other.brokers)

    def is_same(self, other: "ClusterTraits") -> bool:
        """Tell whether a broker with the `other` traits belongs to this cluster."""
        if self.has_other_id(other):
            return False
        if self.shares_topic(other):
            return True
        if self.region and other.region:
            return self.region == other.region
        if self.cluster_id != other.cluster_id:
            return False
        # Our `dwcp.region` may have been deleted, or have no leader.
        had_topic = self.topic_id or self.region
        return not had_topic or self.shares_broker(other)


class Refusal(NamedTuple):
    """An address at which another cluster has answered."""

    address: Address
    cluster: ClusterTraits
    expected: str
    time_s: float

    def __str__(self) -> str:
        """Name both clusters."""
        host, port = self.address
        twin = "another " if str(self.cluster) == self.expected else ""
        return f"{join_address(host, port)} leads to {twin}{self.cluster}, not to {self.expected}"


class ClusterIdentity:
    """The cluster of one client. Faust's threads share it.

    Args:
        region: The region that the first cluster has to belong to, if it names one.
        target: Of a mirror whose source this client reads. That cluster cannot pass for the source
            by an equal cluster id.

    Attributes:
        own: None until a broker has answered. By its brokers, a client gets past a moved name.
        may_describe: Whether our login may describe `dwcp.region`; `may_read` likewise. Brokers
            log every denial, so a client does not ask again.
        generation: Rises when `adopt` changes the cluster, which outdates open connections.
    """

    def __init__(self, region: str = "", target: "ClusterIdentity | None" = None) -> None:
        self.own: ClusterTraits | None = None
        self.may_describe = self.may_read = True
        self.generation = 0
        self._region = region
        self._target = target
        self._refusals: dict[Address, Refusal] = {}
        self._admitted_s = 0.0
        self._lock = threading.Lock()

    def needs_region(self, cluster: ClusterTraits) -> bool:
        """Tell whether to read `dwcp.region` of a cluster before `admit`."""
        own = self.own
        if not self.may_read or (own is not None and own.has_other_id(cluster)):
            return False
        if own is None or not own.region:
            return True
        if cluster.cluster_id and not cluster.topic_id:  # it would be read for every connection
            return not own.shares_broker(cluster)
        return not own.shares_topic(cluster)

    def admit(self, address: Address, cluster: ClusterTraits) -> Refusal | None:
        """Check the broker at an address; return why it must not be used, if so."""
        with self._lock:
            if not self.admits(cluster):
                expected = str(self.own or f"the cluster of region {self._region}")
                self._refusals[address] = Refusal(address, cluster, expected, time.monotonic())
                return self._refusals[address]
            self._refusals.pop(address, None)
            self._admitted_s = time.monotonic()
            known = self.own or cluster
            self.own = ClusterTraits._make(
                new or old for new, old in zip(cluster, known, strict=True)
            )
            return None

    def refusals(self) -> list[Refusal]:
        """Return the addresses that have lately led to another cluster, the latest first."""
        oldest_s = time.monotonic() - REMEMBERED_S
        with self._lock:
            recent = [refusal for refusal in self._refusals.values() if refusal.time_s > oldest_s]
            self._refusals = {refusal.address: refusal for refusal in recent}
        return sorted(recent, key=lambda refusal: -refusal.time_s)

    def obstacle(self) -> Refusal | None:
        """Return the refusal that keeps the client waiting now, if one does."""
        oldest_s = max(self._admitted_s, time.monotonic() - WAITING_S)
        return next((refusal for refusal in self.refusals() if refusal.time_s >= oldest_s), None)

    def adopt(self, cluster: ClusterTraits) -> None:
        """Stay with this cluster from now on, because something else has vouched for it."""
        with self._lock:
            if self.own is None or not self.admits(cluster):
                self.own = cluster
                self.may_describe = self.may_read = True
                self.generation += 1
                self._refusals.clear()

    def is_target(self, cluster: ClusterTraits) -> bool:
        """Tell whether a cluster is the mirror's target."""
        target = self._target.own if self._target else None
        return target is not None and target.is_same(cluster)

    def admits(self, cluster: ClusterTraits) -> bool:
        """Tell what `admit` would decide, and note nothing."""
        if self.own is None:
            return not self._region or cluster.region in ("", self._region)
        if self.is_target(cluster) and not self.is_target(self.own):
            return False
        return self.own.is_same(cluster)


def with_identity(client: Mapping[str, Any]) -> dict[str, Any]:
    """Return a client's settings, by which all who connect stay with the same cluster."""
    return {IDENTITY: ClusterIdentity(), **client}
