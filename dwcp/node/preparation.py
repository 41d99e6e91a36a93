"""What has to be there before a node starts: its folder and its topics."""

import asyncio
import time
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

import structlog

from connectors.encrypted_key_spaces import EncryptedKeySpaces
from connectors.kafka.admin.access import Access
from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord, PartitionOffsets, TopicSpec
from connectors.private_files import FOLDER_MODE
from connectors.regions import check_owner, claim_region, record_partition_count, region_of
from dwcp.client.http import user_name
from dwcp.config.compliance import check_kafka
from dwcp.config.folders import folder_problems
from dwcp.config.region import RegionConfig
from dwcp.node.baselines_topic import add_retention
from dwcp.node.partition_count import allow_surplus
from schemas.amendments import SWITCH
from schemas.errors import ConfigError, LogError, LogUnavailableError
from schemas.levels import OWN_LEVEL
from streams.federation.levels import START
from streams.lifted_retention import RETENTION
from streams.security.audit import write_act
from streams.security.kafka_access import node_access
from streams.topics import (
    APPLIED,
    AUDIT,
    BASELINES,
    MIRROR,
    REGION,
    SETTINGS,
    STATE,
    TopicSettings,
    topic_specs,
)
from transport.aio.gathering import gather

log = structlog.get_logger(__name__)

_AUDIT_TRIES: Final = 5

# Every node has these. The partitions of `dwcp.mirror` fix the region's `state.partition_count`.
NODE_TOPICS: Final = (REGION, SETTINGS, AUDIT, MIRROR)
_PAIR: Final = 2  # copies, of which Kafka wants both for a write


def make_data_dir(config: RegionConfig) -> None:
    """Make the node's folder, if it has anything to keep there.

    Raises:
        ConfigError: It cannot be made, or one of the node's folders is relative.
    """
    for problem in folder_problems(config):
        raise problem
    if config.kafka.bootstrap is not None and config.consensus.local.listen is None:
        return
    folder = config.data_dir
    try:
        folder.mkdir(FOLDER_MODE, parents=True, exist_ok=True)
    except OSError as error:
        raise ConfigError("data_dir", str(folder), f"give a folder ({error})") from error


async def record_start(config: RegionConfig, log_: KafkaLog) -> None:
    """Write to the audit log who starts a node, and with which settings."""
    origin = {"node": config.node_name, "who": user_name(), "right": "Kafka"}
    act = {**origin, "act": START, "level": OWN_LEVEL}
    settings = config.model_dump(mode="json", exclude_defaults=True)
    for attempt in range(1, _AUDIT_TRIES + 1):
        try:
            await write_act(log_, config.region, time.time(), act, settings)
        except LogUnavailableError as error:  # the cluster has answered, so it may do so again
            if attempt == _AUDIT_TRIES:
                raise
            log.warning("audit.start_not_recorded", attempt=attempt, error=str(error))
            await asyncio.sleep(attempt)
        else:
            return


def own_access(config: RegionConfig, names: Collection[str]) -> list[Access]:
    """Return the rights of a node that uses these of DWCP's topics."""
    return [
        right
        for right in node_access(config.region, config.group.id)
        if right.kind != "topic" or right.is_prefix or right.name in names
    ]


async def own_specs(
    config: RegionConfig, log_: KafkaLog, names: Collection[str], existing: Collection[str]
) -> list[TopicSpec]:
    """Return these of DWCP's topics as a node would create them; raises LogError."""
    state = config.state
    factor = state.replication_factor or await log_.usual_replication_factor(_model(existing))
    settings = TopicSettings(state.partition_count, factor, state.retention_hours)
    return [spec for spec in topic_specs(settings) if spec.name in names]


def _model(existing: Collection[str]) -> str:
    return STATE if STATE in existing else MIRROR  # nodes that only mirror create no state topic


async def prepare_topics(config: RegionConfig, log_: KafkaLog, names: Collection[str]) -> int:
    """Create those of the named topics that are missing, and return the replication factor.

    Raises:
        TopicMismatchError: A topic is there, but not as it has to be.
        ConfigError: This Kafka belongs to another region.
    """
    access = own_access(config, names)
    await log_.require_access(access)
    existing = await log_.list_topics()
    if REGION in existing and (owner := await region_of(log_)):
        check_owner(config.region, owner)  # before anything is created or altered
    if config.state.replication_factor is None and _model(existing) not in existing:
        await log_.await_brokers(_model(existing))
    specs = await own_specs(config, log_, names, existing)
    if specs[0].replication_factor == _PAIR:
        log.warning(
            "topic.two_copies",
            text="with two replicas, writes fail while either broker restarts: use three brokers "
            "and state.replication_factor: 3",
        )
    if config.compliance:  # its audit log must not expire
        specs = [replace(spec, dispensable={}) if spec.name == AUDIT else spec for spec in specs]
    if BASELINES in names:
        specs = await add_retention(log_, specs)
    specs = await allow_surplus(log_, specs, config.state.partition_count, existing)
    # Check before creating: with a wrong `state.partition_count`, the new topics would not fit the
    # old ones, and no setting would fit both.
    old_specs = [spec for spec in specs if spec.name in existing]
    new_specs = [spec for spec in specs if spec not in old_specs]
    await _create(log_, [*map(_with_any_retention, old_specs)])
    await _create(log_, [spec for spec in new_specs if spec.name != STATE])
    # Last, so that a producer which waits for this topic has no time to overtake the switch.
    await _create(log_, [spec for spec in new_specs if spec.name == STATE])
    if STATE in names:
        await _switch_empty(log_, config.state.partition_count, is_new=STATE not in existing)
    await log_.require_access(access)  # of new ones, too
    await claim_region(log_, config.region)
    await record_partition_count(log_, config.state.partition_count)
    await _record_encrypted(log_, config.encryption.key_spaces)
    # The cluster may have chosen another count for the new topics.
    actual_copies = await log_.usual_replication_factor(_model({*existing, *names}))
    if config.compliance:
        check_kafka(actual_copies, await log_.quotas())
    return config.state.replication_factor or actual_copies


def _with_any_retention(spec: TopicSpec) -> TopicSpec:
    """Leave the retention of an existing state topic to status, because nodes lift it."""
    if spec.name not in APPLIED:
        return spec
    return replace(spec, settings={k: v for k, v in spec.settings.items() if k != RETENTION})


async def _create(log_: KafkaLog, specs: Sequence[TopicSpec]) -> None:
    for warning in await log_.create_topics(specs):
        log.warning("topic.weaker", text=warning)


async def _record_encrypted(log_: KafkaLog, key_spaces: Sequence[str]) -> None:
    """Tell producers before the node is ready. `tell_producers` takes names out again."""
    if key_spaces:
        recorded = EncryptedKeySpaces(log_)
        await recorded.record({*await recorded.read(), *key_spaces})


async def _switch_empty(log_: KafkaLog, partition_count: int, *, is_new: bool) -> None:
    """Switch empty partitions to merge rules 2, because producers do not wait for their owners."""
    empty = [(STATE, number) for number in range(partition_count)]
    switch = [NewRecord(None, SWITCH)]
    try:
        if not is_new:
            offsets = await log_.partition_offsets(empty)
            empty = [tp for tp, bounds in offsets.items() if _is_empty(bounds)]
        await gather(log_.append(*tp, switch) for tp in empty)
    except LogError as error:  # each owner switches its partition in any case
        log.warning("rules.not_switched", error=str(error))


def _is_empty(bounds: PartitionOffsets | LogError) -> bool:
    return not isinstance(bounds, LogError) and bounds.high_watermark == 0
