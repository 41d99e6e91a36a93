"""The Schema Registry that knows the schemas of state."""

from typing import ClassVar

from pydantic import Field

from dwcp.config.schema_registry import SchemaRegistryConfig


class StateRegistryConfig(SchemaRegistryConfig):
    """Where DWCP registers its own schemas, and looks up the ids in `dwcp.state`."""

    section: ClassVar[str] = "state.schema_registry"

    url: str | None = Field(
        None,
        description="Schema Registry of this region in which DWCP registers its schemas; "
        "commas separate several addresses",
    )
