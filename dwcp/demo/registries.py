"""Which Schema Registry each local region uses, and what its nodes are told of it."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from schemas.errors import ConfigError, SchemaRegistryError

Sections = Mapping[str, Mapping[str, Any]]


@dataclass(frozen=True, slots=True)
class Registries:
    """The Schema Registries of some regions; by default there are none.

    Attributes:
        is_embedded: Whether each region without a URL starts its own.
        urls: Those that run already, by region.
    """

    is_embedded: bool = False
    urls: Mapping[str, str] = field(default_factory=dict)

    def starts_one(self, region: str) -> bool:
        """Tell whether a region starts its own."""
        return self.is_embedded and region not in self.urls

    def check_regions(self, option: str, regions: Sequence[str]) -> None:
        """Raise `ConfigError` if a URL is given for a region that is not among these."""
        for region in self.urls:
            if region not in regions:
                raise ConfigError(option, region, f"name one of the regions {', '.join(regions)}")


def with_registry(config: Sections, url: str | None) -> Sections:
    """Return nodes' settings that use a registry for state and mirror; `config` overrides."""
    if url is None:
        return config
    state, mirror = config.get("state", {}), config.get("mirror", {})
    registry = {"url": url, **state.get("schema_registry", {})}
    own_registry = mirror.get("schema_registry", {})
    return {
        **config,
        "state": {"merged_framing": "confluent", **state, "schema_registry": registry},
        "mirror": {
            **mirror,
            "schema_registry": {"url": url, **own_registry} if own_registry else registry,
        },
    }


async def check_reachable(option: str, region: str, settings: Mapping[str, Any]) -> None:
    """Ask a given registry as a node would, because a node starts even if it does not answer.

    Args:
        option: Where the user gave the URL.
        region: Whose registry it is.
        settings: The section `state.schema_registry`.

    Raises:
        ConfigError: The settings are wrong, or no registry answers.
    """
    from pydantic import ValidationError  # noqa: PLC0415 - most regions have no such registry

    from dwcp.config.state_registry import StateRegistryConfig  # noqa: PLC0415
    from dwcp.node.registry_login import registry_of  # noqa: PLC0415
    from streams.topics import MERGED  # noqa: PLC0415

    try:
        registry = registry_of(StateRegistryConfig.model_validate(settings))
    except ValidationError as error:  # its own text would show a password in the URL
        first = error.errors()[0]
        remedy = f"{first['loc'][0]}: {first['msg'].removeprefix('Value error, ')}"
        raise ConfigError(option, region, remedy) from None
    assert registry is not None, "the settings have a URL"
    try:
        await registry.versions(f"{MERGED}-value")
    except SchemaRegistryError as error:
        remedy = f"{error}. Start that registry, and give its URL up to before /subjects"
        raise ConfigError(option, region, remedy) from error
