"""Which address a node announces, and where a peer looks for it. Pure."""

import hashlib
import ipaddress
import json
import re
from collections.abc import Collection, Iterable
from typing import Final
from urllib.parse import urlsplit

from schemas.addresses import ALL_HOSTS, bare_host, join_address, split_address
from streams.ownership.assignment import LINK, Member
from transport.session.nodes import NamedNode

_ADDRESS: Final = re.compile(r"([\w.-]+|\[[0-9a-fA-F:.]+\]):([1-9]\d{0,4})", re.ASCII)
_NUMBER: Final = re.compile(r"\d+|0x[0-9a-f]+", re.IGNORECASE)
_PORT_MAX: Final = 65_535


def announced_address(listen: str, web_url: str) -> str:
    """Return a node's link address. On all interfaces, it takes the host that its siblings use.

    Example:
        >>> announced_address("0.0.0.0:7400", "https://eu.example.com:6066")
        'eu.example.com:7400'
    """
    host, port = split_address(listen)
    ip, web_host = _ip(host), _host_of(web_url)
    is_everywhere = host == ALL_HOSTS or (ip is not None and ip.is_unspecified)
    return join_address(web_host, port) if is_everywhere and web_host else listen


def named_node(region: str, member: Member) -> NamedNode:
    """Return a member of our group as peers learn it. A restart does not change its id."""
    addresses = [role.removeprefix(LINK) for role in member.roles if role.startswith(LINK)]
    if not addresses:
        return NamedNode("", member.node, "", member.holds)
    place = json.dumps([region, member.node, member.url, addresses[0]])
    node_id = hashlib.sha256(place.encode()).hexdigest()[:16]
    return NamedNode(node_id, member.node, addresses[0], member.holds)


def own_addresses(
    node: NamedNode, nodes: Iterable[NamedNode], listed: Collection[str]
) -> list[str]:
    """Return where a peer's node may be, besides the listed addresses.

    A peer's loopback address is not dialled, since it would mean our machine. Nodes that share a
    machine, as workers do, are looked for at their port of each listed host.
    """
    match = _ADDRESS.fullmatch(node.address)
    if match is None or int(match[2]) > _PORT_MAX:
        return []
    host, port = match[1], int(match[2])
    listed_hosts = [split_address(address)[0] for address in listed]
    is_peer_here = any(map(_is_loopback, listed_hosts))
    is_usable = is_peer_here if _is_loopback(host) else _is_routable(host)
    addresses = [node.address] if is_usable else []
    if not is_usable or sum(other.address.startswith(f"{host}:") for other in nodes) > 1:
        addresses += [join_address(listed_host, port) for listed_host in listed_hosts]
    return [address for address in dict.fromkeys(addresses) if address not in listed]


def _host_of(url: str) -> str | None:
    try:
        return urlsplit(url).hostname
    except ValueError:
        return None


def _is_loopback(host: str) -> bool:
    ip = _ip(host)
    return host.lower().rstrip(".") == "localhost" if ip is None else ip.is_loopback


def _is_routable(host: str) -> bool:
    ip = _ip(host)
    if ip is None:  # a resolver also reads `127.1` as an IP address
        return not all(map(_NUMBER.fullmatch, host.split(".")))
    return not (ip.is_unspecified or ip.is_link_local or ip.is_multicast)


def _ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Return a host's IP address; None for a name."""
    try:
        if ":" in host:
            ip = ipaddress.IPv6Address(bare_host(host))
            return ip.ipv4_mapped or ip
        return ipaddress.IPv4Address(host)
    except ValueError:
        return None
