"""A topic as its source describes it. Pure."""

from types import MappingProxyType
from typing import Final, NamedTuple

from connectors.log import BrokerDefaults, TopicInfo
from schemas.registry import Record
from streams.mirror.model.marks import TopicRef
from streams.mirror.model.origin_rules import OriginRule
from streams.mirror.model.problems import Cause, Problem
from streams.mirror.model.retention import Settings

MAX_BYTES: Final = "max.message.bytes"


class SourceTopic(NamedTuple):
    """An entry in the source's list of topics.

    Attributes:
        refusal: Why the source does not serve it.
        acls: Who may read it, if the source was asked; `acl_error` says why it cannot tell.
        literal_acls: What MirrorMaker would copy instead.
        own_settings: Those that were set on the topic itself, if the source says so.
        defaults: Of the source's brokers.
        lineage: This topic, then the one that it mirrors, and so on.
        origins: The residency rules that a copy inherits, if the source tells them.
    """

    info: TopicInfo
    refusal: Problem | None = None
    acls: list[Record] | None = None
    acl_error: str = ""
    literal_acls: list[Record] | None = None
    own_settings: Settings | None = None
    defaults: BrokerDefaults = MappingProxyType({})
    lineage: tuple[TopicRef, ...] = ()
    origins: tuple[OriginRule, ...] = ()

    @classmethod
    def from_record(cls, record: Record, defaults: BrokerDefaults) -> "SourceTopic":
        """Read a `MirrorTopic` message."""
        settings, inherited = record["settings"], record["inherited"]
        refusal = Problem(record["cause"] or Cause.REFUSED, record["refusal"])
        return cls(
            TopicInfo(record["name"], record["topic_id"], record["partition_count"], settings),
            refusal if refusal.text else None,
            record["acls"],
            record["no_acls"],
            record["literal_acls"],
            None if inherited is None else {k: settings[k] for k in settings if k not in inherited},
            defaults,
            tuple(TopicRef(**ref) for ref in record["lineage"]),
        )

    @property
    def effective_settings(self) -> Settings:
        """Its settings with its brokers' defaults, as far as those are known."""
        return {name: value for name, (value, _) in self.defaults.items()} | {**self.info.settings}

    @property
    def max_message_bytes(self) -> int:
        """The size of the largest batch that it takes; 0 if that is not known."""
        default, _ = self.defaults.get(MAX_BYTES, ("0", None))
        return int(self.info.settings.get(MAX_BYTES, default))
