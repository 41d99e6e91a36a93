"""Topics of a Kafka cluster: described, created, waited for, compared with what is asked for.

What concerns one topic is one of our errors. A request that fails as a whole raises aiokafka's,
which `connectors.kafka.log` maps.
"""

import asyncio
from collections.abc import Collection, Hashable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

import structlog
from aiokafka import errors
from aiokafka.protocol.admin import CreatePartitionsRequest, CreateTopicsRequest

from connectors.kafka.admin.own_topics import KEEPING_MORE, lack_error, weaknesses
from connectors.kafka.admin.reassignment import ReplicaLayout
from connectors.kafka.admin.topic_risks import MIN_IN_SYNC, POLICY, majority
from connectors.kafka.admin.topic_settings import (
    POLL_S,
    SETTINGS_REFUSED,
    Changes,
    describe_settings,
    negotiate_creation,
    topic_error,
)
from connectors.kafka.cluster import RETRY_S, Cluster
from connectors.kafka.protocol.error_codes import broker_error, explain
from connectors.log import (
    KEPT_AS_SHIPPED,
    RefusedSettings,
    TopicDescription,
    TopicInfo,
    TopicSpec,
)
from schemas.errors import (
    DwcpError,
    LogError,
    LogUnavailableError,
    TopicMismatchError,
    UnknownPartitionError,
)

log = structlog.get_logger(__name__)

TOPICS_READY_S: Final = 30.0
COPIES: Final = 3  # survive the loss of one, and still acknowledge
PARTITIONS_PER_REQUEST: Final = 250  # the controller limits what one request may create
_COPIES_MAX: Final = 6  # that are offered to a policy which refuses fewer
_CREATION_TRIES: Final = 16  # in 12 s
_EXISTS: Final = errors.TopicAlreadyExistsError.errno
_COPIES_REFUSED: Final = errors.InvalidReplicationFactorError.errno
_UNLISTED: Final = (
    errors.UnknownTopicOrPartitionError.errno,
    "it exists, but the brokers do not list it: it may still be being deleted",
)
_OLD_FORMATS: Final = ("0.8.", "0.9.", "0.10.")  # of `message.format.version`


class _Terms(NamedTuple):
    """What a cluster accepts of a new topic, and why not the other settings."""

    copies: int
    accepted: Changes
    refused: RefusedSettings


async def inspect_topics(
    cluster: Cluster, names: Sequence[str]
) -> dict[str, TopicDescription | LogError]:
    """See `Log`."""
    metadata = await cluster.refresh(names)
    topics = {name: metadata[name] for name in names if not metadata[name].is_missing}
    all_settings = await describe_settings(cluster, [n for n in topics if not topics[n].error_code])
    results: dict[str, TopicDescription | LogError] = {}
    cluster.old_format_topics.difference_update(names)
    for name, topic in topics.items():
        settings = all_settings.get(name) or topic_error("DESCRIBE", name, topic.error_code)
        if isinstance(settings, LogError):
            results[name] = settings
            continue
        if settings.effective.get("message.format.version", "").startswith(_OLD_FORMATS):
            cluster.old_format_topics.add(name)
        unusual = {k: v for k, v in settings.effective.items() if v != KEPT_AS_SHIPPED.get(k, v)}
        info = TopicInfo(name, topic.topic_id, len(topic.partitions), unusual | settings.own)
        short = tuple(
            sorted(n for n, p in topic.partitions.items() if p.in_sync_count < p.replica_count)
        )
        leaderless = tuple(sorted(n for n, p in topic.partitions.items() if p.leader is None))
        results[name] = TopicDescription(
            info, settings.effective, topic.replication_factor, short, settings.sources, leaderless
        )
    return results


async def describe_topics(cluster: Cluster, names: Sequence[str]) -> list[TopicInfo]:
    """Say what topics are; one that is missing, or hidden from us, is left out."""
    infos = []
    for name, result in (await inspect_topics(cluster, names)).items():
        if isinstance(result, TopicDescription):
            infos.append(result.info)
        elif name in cluster.topics and not cluster.topics[name].error_code:
            raise result
    return infos


async def topic_ids(cluster: Cluster, names: Sequence[str]) -> dict[str, str]:
    """See `Log`."""
    metadata = await cluster.refresh(names)
    for name in names:
        if metadata[name].error_code:
            raise topic_error("DESCRIBE", name, metadata[name].error_code)
    return {name: metadata[name].topic_id for name in names}


async def create_and_check(cluster: Cluster, specs: Sequence[TopicSpec]) -> list[str]:
    """See `Log.create_topics`."""
    refused = {}
    for name, result in (await create_each(cluster, specs, are_own=True)).items():
        if isinstance(result, DwcpError):
            raise result
        refused[name] = result
    topics = await _when_known(cluster, [*refused])
    warnings: list[str] = []
    for spec in specs:
        if isinstance(topic := topics[spec.name], LogError):
            raise topic
        warnings += weaknesses(spec, topic, refused[spec.name])
    return warnings


async def create_each(
    cluster: Cluster,
    specs: Sequence[TopicSpec],
    *,
    are_own: bool = False,
    validate_only: bool = False,
) -> dict[str, RefusedSettings | DwcpError]:
    """See `Log`; none of DWCP's own topics is created without a setting that it needs."""
    metadata = await cluster.refresh(spec.name for spec in specs)
    missing = {spec.name: spec for spec in specs if metadata[spec.name].error_code}
    results: dict[str, RefusedSettings | DwcpError] = {spec.name: {} for spec in specs}
    negotiated: dict[Hashable, _Terms] = {}
    create = partial(_create, cluster, validate_only=validate_only)
    negotiable = SETTINGS_REFUSED | {_COPIES_REFUSED} if are_own else SETTINGS_REFUSED
    for chunk in _chunks(missing.values()):
        failures = await create([(spec, spec.settings) for spec in chunk])
        again = []
        for spec in [s for s in chunk if failures.get(s.name, (0,))[0] in negotiable]:
            key = (spec.replication_factor, frozenset(spec.settings.items()))
            terms = negotiated.get(key) or await _negotiate(cluster, spec, is_own=are_own)
            if terms is None:  # the cause may be this topic's name or size
                continue
            copies, accepted, refused = negotiated[key] = terms
            del failures[spec.name]
            error = lack_error(spec, accepted, refused) if are_own else None
            results[spec.name] = error or dict(refused)
            if error is None:
                again.append((replace(spec, replication_factor=copies), accepted))
        if again:
            failures |= await create(again)
        results |= {name: _creation_error(missing[name], *why) for name, why in failures.items()}
    if not validate_only:
        await _when_known(cluster, [n for n in missing if not isinstance(results[n], DwcpError)])
    return results


async def grow_topic(cluster: Cluster, topic: str, partition_count: int) -> None:
    """Give a topic more partitions, and wait until the cluster knows them."""
    timeout_ms = round(cluster.timeout_s * 1_000)
    request = CreatePartitionsRequest(
        [(topic, (partition_count, None))], timeout_ms, validate_only=False
    )
    ((_, code, text),) = (await cluster.administer(request)).topic_errors
    if code not in (0, errors.InvalidPartitionsError.errno):  # it has as many: another node of ours
        raise topic_error("ALTER", topic, code, text)
    async with asyncio.timeout(TOPICS_READY_S):
        while len((await cluster.refresh([topic]))[topic].partitions) < partition_count:  # noqa: ASYNC110 - Kafka sends no event
            await asyncio.sleep(POLL_S)


async def replica_layout(cluster: Cluster, names: Collection[str]) -> ReplicaLayout:
    """Return where topics are; one that is missing, or hidden from us, is left out."""
    metadata = await cluster.refresh(names)
    replicas = {
        (name, number): partition.replicas
        for name in names
        for number, partition in metadata[name].partitions.items()
        if partition.replicas
    }
    return ReplicaLayout(cluster.racks, replicas)


def _chunks(specs: Collection[TopicSpec]) -> Iterator[list[TopicSpec]]:
    chunk: list[TopicSpec] = []
    for spec in specs:
        chunk.append(spec)
        if sum(spec.partition_count for spec in chunk) >= PARTITIONS_PER_REQUEST:
            yield chunk
            chunk = []
    if chunk:
        yield chunk


async def _create(
    cluster: Cluster, topics: Sequence[tuple[TopicSpec, Changes]], *, validate_only: bool = False
) -> dict[str, tuple[int, str | None]]:
    """Create topics with the given settings; returns error code and message of those that fail."""
    rows = [
        (spec.name, spec.partition_count, spec.replication_factor, (), [*settings.items()])
        for spec, settings in topics
    ]
    outcomes: dict[str, tuple[int, str | None]] = {}
    for attempt in range(_CREATION_TRIES):
        await asyncio.sleep(attempt * RETRY_S)
        request = CreateTopicsRequest(rows, round(cluster.timeout_s * 1_000), validate_only)
        answers = (await cluster.administer(request)).topic_errors
        outcomes |= {name: (code, text) for name, code, text in answers}
        existing = [name for name, code, _ in answers if code == _EXISTS and not validate_only]
        metadata = await cluster.refresh(existing) if existing else {}
        outcomes |= {name: _UNLISTED for name in existing if metadata[name].is_missing}
        # Under ZooKeeper, another controller may be taking over, and a deletion takes time.
        again = (errors.NotControllerError.errno, _UNLISTED[0])
        if not (rows := [row for row in rows if outcomes[row[0]][0] in again]):
            break
    return {name: outcome for name, outcome in outcomes.items() if outcome[0] not in (0, _EXISTS)}


async def _negotiate(cluster: Cluster, spec: TopicSpec, *, is_own: bool) -> _Terms | None:
    """Return how Kafka would create a topic, if at all; never with fewer copies than asked for."""
    asked, most = spec.replication_factor, max(COPIES, min(len(cluster.brokers), _COPIES_MAX))
    for copies in range(asked, max(asked, most) + 1):
        validate = partial(_refusal, cluster, replace(spec, replication_factor=copies))
        wanted = dict(spec.settings)
        if copies != asked and MIN_IN_SYNC in wanted:
            wanted[MIN_IN_SYNC] = str(majority(copies))
        accepted, refused = await negotiate_creation(wanted, validate)
        if not accepted and await validate({}):
            continue
        if is_own and POLICY in refused and (other := KEEPING_MORE.get(spec.settings[POLICY])):
            keeping_more = {**accepted, POLICY: other}
            accepted = accepted if await validate(keeping_more) else keeping_more
        if copies != asked:
            text = f"Kafka refuses replication factor {asked}, so new topics get {copies}"
            log.warning("topic.more_copies", topic=spec.name, text=text)
        return _Terms(copies, accepted, refused)
    return None


async def _refusal(cluster: Cluster, spec: TopicSpec, settings: Changes) -> str | None:
    """Return why Kafka would not create a topic with these settings."""
    failure = (await _create(cluster, [(spec, settings)], validate_only=True)).get(spec.name)
    if failure is None:
        return None
    if (error := broker_error(*failure)).retriable:
        raise error
    return explain(error)


def _creation_error(spec: TopicSpec, code: int, text: str | None) -> DwcpError:
    error = broker_error(code, text)
    if error.retriable or isinstance(error, errors.TopicAuthorizationFailedError):
        return topic_error("CREATE", spec.name, code, text)
    cause = f"{spec.name} could not be created: {explain(error)}"
    if isinstance(error, errors.PolicyViolationError | errors.InvalidReplicationFactorError):
        cause += (
            f"; it has {spec.partition_count} partitions and replication factor "
            f"{spec.replication_factor}: set state.replication_factor (or a mirror source's) to "
            "what the cluster allows, or have its administrator create the topic"
        )
    return TopicMismatchError(cause)


async def _when_known(
    cluster: Cluster, names: Sequence[str]
) -> dict[str, TopicDescription | LogError]:
    """Describe new topics once the broker that answers has heard of them."""
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + TOPICS_READY_S
    results: dict[str, TopicDescription | LogError] = {
        name: UnknownPartitionError(f"{name} was created, but the brokers do not list it")
        for name in names
    }
    while names and loop.time() < deadline_s:
        results |= await inspect_topics(cluster, names)
        if names := [name for name in names if isinstance(results[name], LogUnavailableError)]:
            await asyncio.sleep(POLL_S)
    return results
