"""What a cluster can do, derived from the request versions that its brokers announce. Pure."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from typing import NamedTuple, Self

from schemas.wording import shown_names

Versions = Mapping[int, tuple[int, int]]
"""A broker's answer to ApiVersions: the oldest and newest version of each API key."""


class Api(IntEnum):
    """The API keys that DWCP uses, named as in Kafka's protocol guide."""

    Produce = 0
    Fetch = 1
    ListOffsets = 2
    Metadata = 3
    OffsetCommit = 8
    OffsetFetch = 9
    FindCoordinator = 10
    JoinGroup = 11
    Heartbeat = 12
    LeaveGroup = 13
    SyncGroup = 14
    DescribeGroups = 15
    ListGroups = 16
    SaslHandshake = 17
    ApiVersions = 18
    CreateTopics = 19
    DeleteRecords = 21
    InitProducerId = 22
    OffsetForLeaderEpoch = 23
    AddPartitionsToTxn = 24
    AddOffsetsToTxn = 25
    EndTxn = 26
    TxnOffsetCommit = 28
    DescribeAcls = 29
    CreateAcls = 30
    DeleteAcls = 31
    DescribeConfigs = 32
    AlterConfigs = 33
    SaslAuthenticate = 36
    CreatePartitions = 37
    IncrementalAlterConfigs = 44
    DescribeClientQuotas = 48
    AlterClientQuotas = 49
    DescribeProducers = 61
    DescribeTransactions = 65
    ListTransactions = 66
    DescribeShareGroupOffsets = 90


class Capabilities(NamedTuple):
    """What a client may rely on.

    Attributes:
        has_topic_ids: Metadata can name them. Under ZooKeeper they may still all be zero.
        has_fetch_by_id: A leader checks the topic id and the last epoch of each fetch.
        has_leader_epochs: A leader says where an epoch ends, which reveals truncation.
        has_transactions: Also with a way to renew an epoch that fences nobody (KIP-360).
        has_stable_offsets: A group's offsets in an open transaction can be seen (KIP-447).
        has_transaction_list: A lost commit marker can be traced to its transactional id.
        has_settings: Topics' settings can be read.
        has_group_batches: One request can ask about many groups.
    """

    has_topic_ids: bool = True
    has_fetch_by_id: bool = True
    has_leader_epochs: bool = True
    has_transactions: bool = True
    has_stable_offsets: bool = True
    has_transaction_list: bool = True
    has_settings: bool = True
    has_group_batches: bool = True

    @classmethod
    def of(cls, versions: Versions) -> Self:
        """Return those of one broker."""

        def has(api: Api, version: int = 0) -> bool:
            return api in versions and versions[api][1] >= version

        return cls(
            has_topic_ids=has(Api.Metadata, 10),
            has_fetch_by_id=has(Api.Metadata, 10) and has(Api.Fetch, 13),
            has_leader_epochs=has(Api.Metadata, 7) and has(Api.OffsetForLeaderEpoch, 2),
            has_transactions=(
                has(Api.InitProducerId, 3) and has(Api.AddPartitionsToTxn) and has(Api.EndTxn)
            ),
            has_stable_offsets=has(Api.OffsetFetch, 7),
            has_transaction_list=has(Api.ListTransactions),
            has_settings=has(Api.DescribeConfigs, 1),
            has_group_batches=has(Api.FindCoordinator, 4) and has(Api.OffsetFetch, 8),
        )

    @classmethod
    def common(cls, brokers: Iterable[Self]) -> Self:
        """Return what all of these have; they differ during a rolling upgrade."""
        return cls(*map(all, zip(*brokers, strict=True)))

    def limits(self, old_format_topics: Sequence[str] = (), *, is_target: bool) -> Iterator[str]:
        """Say which of the mirror's guarantees are weaker than on current Kafka."""
        if not self.has_topic_ids:
            yield (
                "its topics have no ids: a recreated one is noticed by its records and offsets, "
                "and may go unnoticed"
            )
        if not self.has_leader_epochs:
            yield "it has no leader epochs: a truncated log that grows again may go unnoticed"
        elif old_format_topics:
            names = shown_names([*old_format_topics], 1)
            yield (
                f"message format v0 or v1 (in {names}) has no leader epochs: a truncated log that "
                "grows again may go unnoticed"
            )
        if not self.has_stable_offsets:
            yield "it hides offset commits in open transactions: stop a group before it fails over"
        if not self.has_settings:
            yield "it does not tell topic settings: retention and compaction are not compared"
        if is_target and self.has_transactions and not self.has_transaction_list:
            yield "it does not list transactions: a lost commit marker may need an operator"


def lack_text(api_key: int, versions: Versions, wanted: Iterable[int]) -> str:
    """Say that a broker has none of the wanted versions of an API."""
    name = next((api.name for api in Api if api == api_key), f"API {api_key}")
    if api_key not in versions:
        return f"the broker has no {name} request; upgrade that cluster"
    wanted = [*wanted]
    return (
        f"the broker has {name} {_span(*versions[api_key])}, and DWCP needs "
        f"{_span(min(wanted), max(wanted))}; use a release of Kafka that has one of them"
    )


def _span(oldest: int, newest: int) -> str:
    return f"v{oldest}" if oldest == newest else f"v{oldest} to v{newest}"
