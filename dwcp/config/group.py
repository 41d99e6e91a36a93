"""Configuration of how a region's nodes work together."""

from collections.abc import Iterator

from pydantic import Field

from dwcp.config.access import Section
from schemas.errors import ConfigError


class GroupConfig(Section):
    """How the nodes of a region share its partitions, by Kafka's consumer group."""

    id: str = Field(
        "",
        description="consumer group of nodes that mirror only some sources; default dwcp-<region>",
    )
    session_timeout_s: float = Field(
        6.0,
        ge=6,
        le=300,
        description="session timeout of the nodes' consumer group; Kafka allows 6 to 1,800",
    )
    heartbeat_s: float = Field(
        0.5, ge=0.05, description="heartbeat interval; at most a third of the session timeout"
    )
    rebalance_timeout_s: float = Field(
        10.0, ge=1, le=300, description="how long a rebalance waits for a node"
    )
    transaction_timeout_s: float = Field(
        10.0,
        ge=1,
        le=900,
        description="transaction timeout: the longest that a dead node blocks read_committed "
        "consumers",
    )
    exactly_once: bool = Field(
        default=True, description="only true is accepted; you can leave it out"
    )

    def problems(self) -> Iterator[ConfigError]:
        """See `Section`."""
        if self.session_timeout_s < 3 * self.heartbeat_s:
            remedy = "give at most a third of group.session_timeout_s"
            yield ConfigError("group.heartbeat_s", self.heartbeat_s, remedy)
        if not self.exactly_once:
            remedy = "remove it: each change is always applied once"
            yield ConfigError("group.exactly_once", self.exactly_once, remedy)
