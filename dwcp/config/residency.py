"""The settings of residency: what may leave the region, and for where."""

from collections.abc import Iterator

from pydantic import Field

from dwcp.config.access import Section, raised_by
from dwcp.config.rule_names import (
    key_space_problems,
    key_space_warnings,
    topic_problems,
)
from schemas.errors import ConfigError
from schemas.ids import check_region
from streams.security.residency import Residency


class ResidencyConfig(Section):
    """Topics and key-spaces that other regions must not have; equal in all regions."""

    topics: dict[str, tuple[str, ...]] = Field(
        {},
        description="regions that may mirror a local topic: {payments: [], 'eu.*': [eu-north]}; "
        "[]: none; * and ? are wildcards",
    )
    key_spaces: dict[str, tuple[str, ...]] = Field(
        {},
        description="regions that may hold a key-space: {patients: [eu-north]}; []: only the "
        "region that writes it",
    )

    def problems(self) -> Iterator[ConfigError]:
        """See `Section`."""
        yield from topic_problems("residency.topics", self.topics)
        yield from key_space_problems("residency.key_spaces", self.key_spaces)
        for name, rules in (("topics", self.topics), ("key_spaces", self.key_spaces)):
            for what, regions in rules.items():
                for region in regions:
                    yield from raised_by(check_region, f"residency.{name}.{what}", region)

    def warnings(self) -> Iterator[str]:
        """See `Section`."""
        return key_space_warnings("residency.key_spaces", self.key_spaces)

    def rules(self, clear_text: tuple[str, ...] = (), *, is_replicated: bool = True) -> Residency:
        """Return these rules to programs. Nodes use `RegionConfig.restrictions`, which has all."""
        return Residency(self.topics, self.key_spaces, clear_text, is_replicated=is_replicated)
