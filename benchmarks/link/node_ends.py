"""What both ends of a link share that run a node's own agents on logs in memory."""

from dataclasses import replace

from benchmarks.link.encryption import CLUSTER, link_tls
from tests.harness.links import Region


def node_region(name: str) -> Region:
    """Return a region with the bench's certificates."""
    region = Region(name)
    region.tls = link_tls(name)
    others = frozenset({"a", "b"} - {name})
    region.identity = replace(region.identity, cluster_id=CLUSTER, listed=others)
    return region


def taking_region(host: str) -> tuple[Region, int]:
    """Return region `b`, which is to listen at an address of this host, and its port."""
    region = node_region("b")
    port = region.address.rpartition(":")[2]
    region.address = f"{host}:{port}"
    return region, int(port)
