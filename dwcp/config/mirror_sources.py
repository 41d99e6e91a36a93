"""Source clusters that the mirror reads itself, with no node there."""

from typing import Annotated

from pydantic import BeforeValidator, Field

from dwcp.config.access import Section
from dwcp.config.kafka_client import KafkaClientConfig
from streams.federation.peers import check_address


def _check_addresses(value: object) -> object:
    """Accept bootstrap servers as a list, or as text with commas or spaces between them."""
    written = ",".join(map(str, value)) if isinstance(value, list) else value
    if not isinstance(written, str):
        return value
    return ",".join(map(check_address, written.replace(",", " ").split() or [""]))


Addresses = Annotated[str, BeforeValidator(_check_addresses)]


class SourceConfig(Section):
    """One source cluster."""

    bootstrap: Addresses = Field(description="its bootstrap servers")
    client: KafkaClientConfig = KafkaClientConfig()
    replication_factor: int | None = Field(
        None, ge=1, le=15, description="of its mirror topics; null: state.replication_factor"
    )
    reverse_prefix: str | None = Field(
        None, description="prefix of this region's mirror topics there; null: `<region>.`"
    )
