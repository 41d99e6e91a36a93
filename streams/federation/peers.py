"""The table of members: whom a node dials and admits, by its file and by commands. Pure.

A command stores only what it was given. So the file's addresses count until a `join` names others.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from schemas.addresses import DIALS_IN
from schemas.errors import ConfigError, InvalidChangeError
from schemas.ids import check_region

LINKED: Final = "linked"
LEFT: Final = "left"
EVICTED: Final = "evicted"
STATES: Final = (LINKED, LEFT, EVICTED)

_ADDRESS: Final = re.compile(r"([^\s:,]+|\[[0-9a-fA-F:.]+\]):(\d{1,5})")
_PORT_MAX: Final = 65_535
_IS_COPY: Final = "is_copy"  # stored addresses with this mark only repeat the file's
_IS_TENTATIVE: Final = "is_tentative"


@dataclass(frozen=True, slots=True)
class Peer:
    """Another region.

    Attributes:
        addresses: Where its nodes listen for links, `host:port`; or only `DIALS_IN`.
        state: `linked`; `left`: there are no links with it, either way; `evicted`: for ever.
        is_tentative: It counts for nothing until it first answers.
    """

    addresses: tuple[str, ...] = ()
    state: str = LINKED
    is_tentative: bool = False

    @property
    def dials_in(self) -> bool:
        """Whether it cannot be dialled, and opens all connections."""
        return DIALS_IN in self.addresses

    def to_json(self) -> dict[str, Any]:
        """Return it as JSON values."""
        mark = {_IS_TENTATIVE: True} if self.is_tentative else {}
        return {"addresses": self.addresses, "state": self.state, **mark}


class Peers:
    """All other regions that are known.

    Args:
        region: Our own.
        configured: Link addresses of the others, from the configuration file.
        has_links: Whether this node dials at all; if not, no peer has an address.

    Attributes:
        known: By name; changed in place.
    """

    def __init__(
        self,
        region: str,
        configured: Mapping[str, Iterable[str]],
        *,
        has_links: bool = True,
    ) -> None:
        self.region = region
        self.configured = {name: tuple(addresses) for name, addresses in configured.items()}
        self._has_links = has_links
        self._stored: dict[str, Peer] = {}
        self.known = {name: self.in_effect(name, Peer()) for name in sorted(configured)}

    @property
    def linked(self) -> dict[str, Peer]:
        """Those that there are links with. No other may come in."""
        return {name: peer for name, peer in self.known.items() if peer.state == LINKED}

    @property
    def dialling_in(self) -> frozenset[str]:
        """The linked ones that open all connections."""
        return frozenset(name for name, peer in self.linked.items() if peer.dials_in)

    @property
    def left(self) -> frozenset[str]:
        """Those that a command has taken out."""
        return frozenset(self.known.keys() - self.linked.keys())

    @property
    def members(self) -> frozenset[str]:
        """Those whose writes may still come."""
        return frozenset(name for name, peer in self.known.items() if peer.state != EVICTED)

    @property
    def evicted(self) -> frozenset[str]:
        """Those that are gone for good."""
        return self.left - self.members

    @property
    def tentative(self) -> frozenset[str]:
        """Those that have joined tentatively, and that the file does not vouch for."""
        marked = (name for name, stored in self._stored.items() if stored.is_tentative)
        return frozenset(marked).difference(self.configured)

    def stored_addresses(self, name: str) -> tuple[str, ...]:
        """Return the addresses that a command gave a region; they override the file's."""
        return self._stored.get(name, Peer()).addresses

    def in_state(self, name: str, state: str) -> Peer:
        """Return what to store of a region that leaves or returns, and otherwise stays the same."""
        return replace(self._stored.get(name, Peer()), state=state)

    def in_effect(self, name: str, stored: Peer) -> Peer:
        """Return what a command's result means at this node."""
        if stored.state == EVICTED or not self._has_links:
            return Peer(state=stored.state)
        return Peer(stored.addresses or self.configured.get(name, ()), stored.state)

    def learn(self, name: str, setting: Any) -> None:
        """Take what a command said; it wins over the configuration.

        `linked` without an address only undoes `leave`: a distant region is no peer afterwards,
        and is reached by gossip again.

        Raises:
            TypeError: It is no `Peer`.
            ValueError: Nor is its state known.
        """
        if setting["state"] not in STATES:
            raise ValueError(f"state = {setting['state']}: upgrade this node")
        addresses = () if setting.get(_IS_COPY) else tuple(setting["addresses"])
        is_tentative = bool(setting.get(_IS_TENTATIVE))
        stored = self._stored[name] = Peer(addresses, setting["state"], is_tentative)
        if addresses or stored.state != LINKED or name in self.configured:
            self.known[name] = self.in_effect(name, stored)
        else:
            self.known.pop(name, None)

    def joined(self, name: str, addresses: list[str], distant: Collection[str] = ()) -> Peer:
        """Return what to store of a region that joins; no addresses: those that were stored.

        Args:
            name: The region.
            addresses: Where its nodes listen.
            distant: Regions that are known through peers; they need no address.

        Raises:
            InvalidChangeError: It is our own or was evicted, or its name or an address is none.
        """
        try:
            check_region("region", name)
        except ConfigError as error:
            raise InvalidChangeError("region", name, error.remedy) from error
        if name == self.region:
            raise InvalidChangeError("region", name, "that is this region itself: name another one")
        if name in self.known.keys() - self.members:
            remedy = "it was evicted: start it with an empty Kafka, under another name"
            raise InvalidChangeError("region", name, remedy)
        if addresses == [] and (name in self.known or name in distant):
            return self.in_state(name, LINKED)
        if not addresses:
            remedy = f"give a list of host:port, or {DIALS_IN} if it cannot be dialled"
            raise InvalidChangeError("addresses", addresses, remedy)
        try:
            return Peer(check_peer_addresses(tuple(dict.fromkeys(addresses))))
        except ValueError as error:
            raise InvalidChangeError("addresses", addresses, str(error)) from error

    def joined_from_file(self, name: str, addresses: list[str]) -> Peer:
        """Return what to store of a region that joins at the file's addresses.

        Raises:
            InvalidChangeError: The file lacks it, it was evicted, or addresses are given as well.
        """
        if addresses != []:
            raise InvalidChangeError("addresses", addresses, "give none: the file's are to count")
        if name not in self.configured:
            remedy = "this node's file does not list it: add it to `peers` and restart"
            raise InvalidChangeError("region", name, remedy)
        return replace(self.joined(name, []), addresses=(), is_tentative=False)

    def get(self, name: str) -> Peer:
        """Return a region.

        Raises:
            InvalidChangeError: It is not known.
        """
        found = self.known.get(name)
        if found is None:
            names = ", ".join(self.known) or "none"
            raise InvalidChangeError("region", name, f"no such peer; known: {names}")
        return found


def check_peer_addresses(addresses: tuple[str, ...]) -> tuple[str, ...]:
    """Return a peer's addresses if each is `host:port`, or the only one is `DIALS_IN`.

    Raises:
        ValueError: They are not; with the remedy.
    """
    if addresses == (DIALS_IN,):
        return addresses
    try:
        return tuple(map(check_address, addresses))
    except ValueError as error:
        raise ValueError(f"{error}; or only {DIALS_IN}, if it cannot be dialled") from error


def check_address(value: str) -> str:
    """Return a value that is `host:port`.

    Raises:
        ValueError: It is not; with the remedy.
    """
    match = _ADDRESS.fullmatch(value)
    if match is None or not 0 < int(match[2]) <= _PORT_MAX:
        raise ValueError("write host:port, the port 1 to 65535, an IPv6 address in brackets")
    return value
