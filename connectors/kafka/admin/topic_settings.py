"""Settings of topics: read, changed, and reduced to those that a cluster accepts."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final, NamedTuple
from weakref import WeakSet

import structlog
from aiokafka import errors
from aiokafka.admin.config_resource import ConfigResourceType
from aiokafka.protocol.admin import AlterConfigsRequest

from connectors.kafka.admin.topic_risks import (
    MAX_LAG,
    SEGMENT,
    SIZE_LIMIT,
    TOMBSTONE_MS,
    UNLIMITED_MS,
    limit_of,
)
from connectors.kafka.cluster import Cluster
from connectors.kafka.errors import log_error
from connectors.kafka.protocol.error_codes import broker_error, explain
from connectors.kafka.protocol.requests import DescribeConfigs, IncrementalAlterConfigs
from connectors.log import MANAGED_BYTES_MAX, RefusedSettings, SettingSource
from schemas.access_errors import KafkaAccessError
from schemas.errors import LogError, UnknownPartitionError

log = structlog.get_logger(__name__)

TOPICS_PER_REQUEST: Final = 100  # decoding a larger response would stall the event loop
POLL_S: Final = 0.05
VISIBLE_POLLS: Final = 20  # for a change to show; Kafka may spell a value differently
_LARGEST_INTEGER: Final = str((1 << 63) - 1)
_SOURCE: Final = 3  # index in an entry, which begins with name and value
_SOURCES: Final = {  # Kafka's config sources, except its defaults
    1: SettingSource.TOPIC,
    2: SettingSource.DYNAMIC_BROKER,
    3: SettingSource.DYNAMIC_BROKER,  # for all brokers
    4: SettingSource.STATIC_BROKER,
}
_TOPIC: Final = ConfigResourceType.TOPIC
SETTINGS_REFUSED: Final = frozenset(
    kind.errno
    for kind in (
        errors.InvalidConfigurationError,
        errors.PolicyViolationError,
        errors.InvalidRequestError,
    )
)
_LONGER_TIMES_MS: Final = tuple(hours * 3_600_000 for hours in (1, 2, 4, 6, 12, 24, 72, 168, 720))
_WARNED: Final = WeakSet[Cluster]()

Changes = Mapping[str, str | None]
Validate = Callable[[Changes], Awaitable[str | None]]
"""Returns why Kafka would refuse settings, and changes nothing."""


class Settings(NamedTuple):
    """All settings that apply to a topic, and where those were set that are not Kafka's default."""

    effective: dict[str, str]
    sources: dict[str, SettingSource]

    @property
    def own(self) -> dict[str, str]:
        """Those that were set on the topic itself."""
        return {k: self.effective[k] for k, s in self.sources.items() if s is SettingSource.TOPIC}


async def describe_settings(
    cluster: Cluster, topics: Sequence[str], names: Sequence[str] | None = None
) -> dict[str, Settings | LogError]:
    """Return the settings of each topic, all or the named ones, or why Kafka withholds them.

    If the cluster has no request for that, each topic is there without any.
    """
    results: dict[str, Settings | LogError] = {}
    for start in range(0, len(topics), TOPICS_PER_REQUEST):
        resources = [(_TOPIC, topic, names) for topic in topics[start : start + TOPICS_PER_REQUEST]]
        request = DescribeConfigs(resources=resources, with_synonyms=False)
        try:
            response = await cluster.ask_any(request)
        except errors.UnsupportedVersionError:
            if cluster not in _WARNED:
                _WARNED.add(cluster)
                text = (
                    "the brokers lack DescribeConfigs, so retention and compaction of their topics "
                    "are neither copied nor checked: set those of mirror topics yourself"
                )
                log.warning("topic.settings_unknown", text=text)
            return {topic: Settings({}, {}) for topic in topics}
        for code, text, _, topic, entries in response.resources:
            if code:
                results[topic] = topic_error("DESCRIBE_CONFIGS", topic, code, text)
            else:
                settings = results[topic] = Settings({}, {})
                for entry in entries:
                    if (value := entry[1]) is not None:
                        settings.effective[entry[0]] = _as_written(entry[0], value)
                        if source := _SOURCES.get(entry[_SOURCE]):
                            settings.sources[entry[0]] = source
    return results


def _as_written(name: str, value: str) -> str:
    """Undo Redpanda's shortening of the largest integer, so that a setting equals what we set.

    Not for tombstones: Apache Kafka adds their retention to a time, which would overflow in a copy.
    """
    is_shortened = value == str(UNLIMITED_MS) and name.endswith(".ms") and name != TOMBSTONE_MS
    return _LARGEST_INTEGER if is_shortened else value


def topic_error(operation: str, topic: str, code: int, text: str | None = None) -> LogError:
    """Return our error for an operation, named as in ACLs, that failed on one topic."""
    if code == errors.TopicAuthorizationFailedError.errno:
        return KafkaAccessError(
            f"Kafka does not allow us {operation} on topic {topic} (TopicAuthorizationFailed)"
        )
    if code == errors.UnknownTopicOrPartitionError.errno:
        return UnknownPartitionError(f"there is no topic {topic}")
    return log_error(f"{operation} on topic {topic}", broker_error(code, text))


async def replace_settings(cluster: Cluster, topic: str, settings: Mapping[str, str]) -> None:
    """Let a topic have these settings, and no others of its own."""
    response = await cluster.administer(AlterConfigsRequest([(_TOPIC, topic, [*settings.items()])]))
    ((code, text, *_),) = response.resources
    if code:
        raise topic_error("ALTER_CONFIGS", topic, code, text)
    await _wait_until(cluster, topic, lambda own: own == settings)


async def alter_settings(cluster: Cluster, topic: str, changes: Changes) -> RefusedSettings:
    """See `Log.alter_topic_settings`."""

    async def alter(some: Changes, *, validate_only: bool = True) -> str | None:
        kind = IncrementalAlterConfigs
        configs = [(k, kind.DELETE if v is None else kind.SET, v) for k, v in some.items()]
        response = await cluster.administer(kind([(_TOPIC, topic, configs)], validate_only))
        ((code, text, *_),) = response.resources
        if code and not (validate_only and code in SETTINGS_REFUSED):
            raise topic_error("ALTER_CONFIGS", topic, code, text)
        return explain(broker_error(code, text)) if code else None

    try:
        accepted, refused = await negotiate(changes, alter)
    except errors.UnsupportedVersionError:
        # The older AlterConfigs would undo what an operator sets between our reading and writing.
        return dict.fromkeys(changes, "the brokers lack IncrementalAlterConfigs: alter the topic")
    if accepted:
        await alter(accepted, validate_only=False)
        stored = await _wait_until(
            cluster, topic, lambda own: all(own.get(k) == v for k, v in accepted.items())
        )
        refused |= {} if stored is None else _not_stored(accepted, stored)
    return refused


def _not_stored(accepted: Changes, stored: Mapping[str, str]) -> RefusedSettings:
    """Callers would otherwise repeat these changes for ever, and report nothing."""
    return {
        name: f"Kafka has accepted it, but stores {stored.get(name, 'no value')}"
        for name, value in accepted.items()
        if stored.get(name) != value
    }


async def negotiate(wanted: Changes, validate: Validate) -> tuple[Changes, RefusedSettings]:
    """Return the settings that Kafka accepts together, and its reason for each of the others."""
    accepted = await _accepted_part(wanted, validate)
    refused: RefusedSettings = {}
    count = -1
    while count != len(accepted):  # one setting may be valid only together with another
        count, refused = len(accepted), {}
        for name in [name for name in wanted if name not in accepted]:
            if reason := await validate({**accepted, name: wanted[name]}):
                refused[name] = reason
            else:
                accepted[name] = wanted[name]
    return accepted, refused


async def negotiate_creation(
    wanted: Changes, validate: Validate
) -> tuple[Changes, RefusedSettings]:
    """As `negotiate`, but a new topic gets the nearest allowed value of a refused limit.

    Such a setting still counts as refused. For example, if a policy demands a compaction lag of
    five hours or more, one hour becomes six. The brokers' default would be no limit at all.
    """
    accepted, refused = await negotiate(wanted, validate)
    for name in (SIZE_LIMIT, MAX_LAG, SEGMENT):
        for value in _substitutes(name, wanted[name] or "") if name in refused else ():
            with_substitute = {**accepted, name: str(value)}
            if not await validate(with_substitute):
                accepted = with_substitute
                break
    return accepted, refused


def _substitutes(name: str, refused_value: str) -> list[int]:
    """Return the values to try for a limit, the best first."""
    if name == SIZE_LIMIT:
        is_larger = refused_value.isdecimal() and int(refused_value) > MANAGED_BYTES_MAX
        return [MANAGED_BYTES_MAX] if is_larger else []
    return [time_ms for time_ms in _LONGER_TIMES_MS if time_ms > limit_of(refused_value)]


async def _accepted_part(wanted: Changes, validate: Validate) -> dict[str, str | None]:
    """Drop settings until Kafka accepts the rest; not all at once, as a policy may demand some."""
    kept = dict(wanted)
    while kept and (reason := await validate(kept)):
        if named := kept.keys() & re.findall(r"\w+(?:\.\w+)*", reason):
            kept = {name: value for name, value in kept.items() if name not in named}
            continue
        for suspect in reversed(kept):
            others = {name: value for name, value in kept.items() if name != suspect}
            if not await validate(others):
                return others
        return {}
    return kept


async def _wait_until(
    cluster: Cluster, topic: str, is_visible: Callable[[Mapping[str, str]], bool]
) -> Mapping[str, str] | None:
    """Give the broker a moment to hear of a change; return the topic's own settings, if told."""
    own = None
    for _ in range(VISIBLE_POLLS):
        settings = (await describe_settings(cluster, [topic]))[topic]
        if isinstance(settings, LogError) or not settings.effective:
            return None
        if is_visible(own := settings.own):
            break
        await asyncio.sleep(POLL_S)
    return own
