"""Configuration of consensus groups."""

import ipaddress
from collections.abc import Iterator

from pydantic import Field

from dwcp.config.access import SecretConfig, Section
from dwcp.config.rule_names import (
    key_space_problems,
)
from schemas.addresses import split_address
from schemas.errors import ConfigError
from streams.consensus.scopes import Scope


class LocalConfig(Section):
    """A group of nodes near by that needs no Kafka; for local key-spaces."""

    listen: str | None = Field(
        None, description="this node's Raft address, IP:port; none: no local group"
    )
    peers: list[str] = Field(
        [], description="Raft addresses of the other nodes; three nodes survive one failure"
    )
    password: SecretConfig = Field(
        SecretConfig(),
        description="required: the group's password; white space in a variable belongs to it",
    )

    def problems(self) -> Iterator[ConfigError]:
        """See `Section`."""
        for address in [self.listen, *self.peers] if self.listen else self.peers:
            name = "consensus.local.listen" if address == self.listen else "consensus.local.peers"
            try:
                host, _ = split_address(address or "")
                ipaddress.ip_address(host)
            except ValueError:
                yield ConfigError(name, address, "write IP:port")
        if self.listen is not None and not self.password.is_given:
            remedy = (
                "whoever reaches consensus.local.listen could run code: give all nodes of the "
                "group the same password, and restart them. Their data stays"
            )
            yield ConfigError("consensus.local.password", None, remedy)


class ConsensusConfig(Section):
    """Which promises the region's key-spaces have; see docs/services/keys-and-locks.md."""

    enabled: bool = Field(
        default=True,
        description="false: no locks, leader election or linearizable keys on this node",
    )
    groups: int = Field(
        1, ge=1, le=64, description="partitions of dwcp.log, each with a leader of its own"
    )
    scopes: dict[str, Scope] = Field(
        {}, description="global, regional or local for each key-space; others are regional"
    )
    local: LocalConfig = LocalConfig()
    accept_logs: bool = Field(
        default=True,
        description="mirror a service's log when an append in another region names this one",
    )

    def problems(self) -> Iterator[ConfigError]:
        """See `Section`."""
        return key_space_problems("consensus.scopes", self.scopes)
