"""Network addresses as text. An IPv6 host has brackets beside a port, and none on its own."""

import ipaddress
import re
from typing import Final
from urllib.parse import urlsplit

ALL_HOSTS: Final = "*"
"""A host to listen on: all addresses of the machine, both IPv4 and IPv6."""
DIALS_IN: Final = "dials-in"
"""In place of a peer's address: it cannot be dialled, and opens the connections of both ways."""
DIALS_IN_NEEDS_TLS: Final = "a peer that dials in needs TLS: set link.tls instead of link.plain"
_BARE_IPV6_URL: Final = re.compile(r"\w+://[0-9a-fA-F]*:[0-9a-fA-F]*:")


def lacks_brackets(url: str) -> bool:
    """Tell whether a URL's host is an IPv6 address that cannot be told from its port."""
    return _BARE_IPV6_URL.match(url) is not None


def is_loopback(host: str) -> bool:
    """Tell whether a host is this machine's loopback, without looking a name up."""
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host.removeprefix("::ffff:")).is_loopback
    except ValueError:
        return False


def is_plain_remote(url: str) -> bool:
    """Tell whether requests to a URL may cross a network unencrypted.

    Example:
        >>> is_plain_remote("http://10.0.0.1:6066"), is_plain_remote("http://[::1]:6066")
        (True, False)
    """
    try:
        parts = urlsplit(url)
    except ValueError:  # it reaches nothing
        return False
    return parts.scheme == "http" and not is_loopback(parts.hostname or "")


def bare_host(host: str) -> str:
    """Return a host as sockets and certificates take it."""
    return host.removeprefix("[").removesuffix("]")


def url_host(host: str) -> str:
    """Return a host as a URL has it."""
    host = bare_host(host)
    return f"[{host}]" if ":" in host else host


def join_address(host: str, port: int) -> str:
    """Return `host:port`.

    Example:
        >>> join_address("::1", 7400)
        '[::1]:7400'
    """
    return f"{url_host(host)}:{port}"


def split_address(address: str) -> tuple[str, int]:
    """Return the host and the port of `host:port`.

    Raises:
        ValueError: The port is no number.
    """
    host, _, port = address.rpartition(":")
    return bare_host(host), int(port)


def registry_addresses(url: str) -> list[str]:
    """Return the addresses of a Schema Registry, between which its clients put commas."""
    return re.split(r"\s*,\s*(?=https?://)", url)
