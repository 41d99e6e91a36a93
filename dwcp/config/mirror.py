"""The settings of the mirror."""

import hashlib
import json
from collections.abc import Collection, Iterator
from datetime import date
from typing import Any, Literal

from pydantic import ConfigDict, Field, create_model, field_validator

from dwcp.config.access import Section, raised_by
from dwcp.config.mirror_sources import SourceConfig
from dwcp.config.mirrormaker_topics import MirrorMakerTopicsConfig
from dwcp.config.rule_names import (
    NOT_A_REGEX,
)
from dwcp.config.schema_registry import SchemaRegistryConfig
from schemas.errors import ConfigError, InvalidChangeError
from schemas.ids import check_region
from streams.mirror.groups.homes import Home
from streams.mirror.rules.fields import make_rule
from streams.mirror.rules.patterns import Pattern
from streams.mirror.rules.rule import OPTIONS, Rule
from streams.mirror.settings import MirrorSettings


class _SourceAndTopic(Section):
    model_config = ConfigDict(extra="forbid", frozen=True, populate_by_name=True)

    source: str = Field(alias="from")
    topic: str


def _with_options(base: type[Section]) -> Any:
    """Return a subclass with a field for each option of `Rule` that a file may give."""
    fields: dict[str, Any] = {}
    for option in OPTIONS:
        if option.declared.is_in_file:
            alias = option.declared.public_name or None
            fields[option.attribute] = (option.type, Field(option.default, alias=alias))
    return create_model("_RuleFields", __base__=base, **fields)


class MirrorRuleConfig(_with_options(_SourceAndTopic)):  # type: ignore[misc]
    """One topic, or a pattern, that this region takes from another one."""

    @field_validator("at", mode="before")
    @classmethod
    def _time_as_text(cls, at: object) -> object:
        return str(at) if isinstance(at, date | int) else at  # YAML parses unquoted times


class MirroredGroups(Section):
    """The options of a pattern of consumer groups."""

    home: str
    regex: bool = False
    exclude: tuple[str, ...] = ()


class MirrorConfig(Section):
    """Topics that are copied from other regions."""

    enabled: bool = Field(default=True, description="false: no topic is copied, here or from here")
    topics: tuple[MirrorRuleConfig, ...] = Field(
        (),
        description="what is copied into this region: [{from: eu-west, topic: orders}]; * and ? in "
        "a topic stand for any characters",
    )
    groups: dict[str, str | MirroredGroups] = Field(
        {},
        description="consumer groups whose offsets are carried to all other regions, each with its "
        "home: {billing: eu-west}; equal in all regions; * and ? stand for any characters",
    )
    sources: dict[str, SourceConfig] = Field(
        {},
        description="clusters that are read directly, with no node there: "
        "{eu-west: {bootstrap, client, replication_factor, reverse_prefix}}",
    )
    mirrormaker: dict[str, MirrorMakerTopicsConfig] = Field(
        {},
        description="source regions for which MirrorMaker heartbeats and checkpoints are written: "
        "{eu-west: {}}",
    )
    strimzi: bool = Field(
        default=False, description="warn that Strimzi's User Operator deletes grants and fences"
    )
    encoding: Literal["window", "raw", "auto"] = Field(
        "window",
        description="window: compressed anew for the link, fewest bytes; raw: as producers wrote "
        "it, least CPU; auto: the least CPU that fits the link",
    )
    window_mib: int = Field(
        16,
        ge=1,
        le=1_024,
        description="maximum in-flight MiB per peer node and priority; if unset, it grows "
        "from 16 to 128 as needed",
    )
    flush_ms: int = Field(
        100, ge=0, le=10_000, description="wait for more after a small fetch, like linger.ms"
    )
    commit_ms: int = Field(
        50, ge=0, le=10_000, description="least time between small transactions at the target"
    )
    schema_registry: SchemaRegistryConfig = SchemaRegistryConfig()

    def problems(self) -> Iterator[ConfigError]:
        """See `Section`."""
        for name, source in self.sources.items():
            yield from raised_by(check_region, "mirror.sources", name)
            for problem in source.client.problems():
                field = f"mirror.sources.{name}.{problem.field.removeprefix('kafka.')}"
                yield ConfigError(field, problem.value, problem.remedy)
        for name in self.mirrormaker:
            yield from raised_by(check_region, "mirror.mirrormaker", name)
        listed: dict[tuple[str, str], MirrorRuleConfig] = {}
        for entry in self.topics:
            if listed.setdefault((entry.source, entry.topic), entry) != entry:
                remedy = "it is listed twice, with different options: keep one"
                yield ConfigError("mirror.topics", entry.topic, remedy)
        for pattern, home in self._group_rules():
            yield from raised_by(check_region, f"mirror.groups.{pattern.text}", home)
            try:
                pattern.check("group")
            except InvalidChangeError as error:
                yield ConfigError("mirror.groups", pattern.text, str(error))

    def _group_rules(self) -> Iterator[tuple[Pattern, str]]:
        for group, entry in sorted(self.groups.items()):
            if isinstance(entry, str):
                yield Pattern(group), entry
            else:
                yield Pattern(group, entry.regex, entry.exclude), entry.home

    def warnings(self) -> Iterator[str]:
        """See `Section`."""
        patterns = [Pattern(entry.topic, entry.regex, entry.exclude) for entry in self.topics]
        patterns += [pattern for pattern, _ in self._group_rules()]
        for pattern in (text for p in patterns if not p.regex for text in (p.text, *p.exclude)):
            if pattern.startswith(".*"):
                yield f"mirror: {pattern!r}: {NOT_A_REGEX}, or set regex: true"
            elif "," in pattern or "|" in pattern:
                yield f"mirror: {pattern!r} is read as one name: give each an entry of its own"

    def rules(self, region: str) -> list[Rule]:
        """Return what is copied.

        Raises:
            InvalidChangeError: A topic cannot be copied.
        """
        return [make_rule(region, topic.model_dump()) for topic in self.topics]

    def homes(self) -> list[Home]:
        """Return which consumer groups are carried, and from where."""
        return [Home(str(pattern), region) for pattern, region in self._group_rules()]

    def settings(self, region: str, peers: Collection[str], partition_count: int) -> MirrorSettings:
        """Return what the mirror has to keep to."""
        return MirrorSettings(
            region,
            peers,
            partition_count,
            has_window=self.encoding != "raw",
            adapts_encoding=self.encoding == "auto",
            window_bytes=self.window_mib << 20,
            adapts_window="window_mib" not in self.model_fields_set,
            flush_s=self.flush_ms / 1_000,
            commit_s=self.commit_ms / 1_000,
            replication_factors={name: s.replication_factor for name, s in self.sources.items()},
            mirrormaker={name: f.topics(name, region) for name, f in self.mirrormaker.items()},
            flows={name: self._flow(name) for name in self.sources},
            has_strimzi=self.strimzi,
        )

    def _flow(self, source: str) -> str:
        """Sum up what processes must agree on to share a topic of a source."""
        brokers = sorted(self.sources[source].bootstrap.split(","))
        groups = [str(pattern) for pattern, home in self._group_rules() if home == source]
        flow = self.mirrormaker.get(source)
        content = json.dumps([brokers, groups, flow and flow.model_dump(mode="json")])
        return hashlib.sha256(content.encode()).hexdigest()[:16]
