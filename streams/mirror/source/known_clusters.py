"""Lets an operator replace the cluster of a source that the nodes read directly.

A node stays with the cluster that has answered first. `dwcp mirror resume --at` names its successor
in `dwcp.settings`. Only a node that waits because of that very cluster adopts it, so an old record
means nothing after a restart.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple, TypeVar

from connectors.cluster_identity import ClusterIdentity, ClusterTraits, Refusal
from connectors.log import Log
from schemas.errors import InvalidChangeError, LogError
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView, save_setting

ACCEPTED: Final = SettingPrefix.SOURCE_CLUSTER
ANSWER_S: Final = 5.0

_T = TypeVar("_T")


class DirectCluster(NamedTuple):
    """A node's client of a source.

    Attributes:
        identify: Returns the cluster that a new client would meet; raises LogError.
    """

    log: Log
    identity: ClusterIdentity
    identify: Callable[[], Awaitable[ClusterTraits | None]]


class KnownClusters:
    """The clusters of one node's direct sources.

    Attributes:
        sources: By region.
    """

    def __init__(self, view: SettingsView) -> None:
        self.sources: dict[str, DirectCluster] = {}
        self._view = view
        view.subscribe(ACCEPTED, self._on_accepted)

    def obstacle(self, source: str) -> Refusal | None:
        """Return why this node waits for a source, if another cluster answers in its place."""
        return self.sources[source].identity.obstacle() if source in self.sources else None

    async def accept_replacement(self, source: str) -> ClusterTraits | None:
        """Have all nodes use what answers in place of a source's cluster; return it, if any does.

        Raises:
            InvalidChangeError: That is the cluster of another region.
            LogError: The decision could not be stored.
        """
        log_, identity, identify = self.sources[source]
        own = identity.own
        if own is None:
            return None
        if await _answer(log_.cluster_id()) is not None:
            # This node may have been restarted, while others still wait for the former cluster.
            if _may_be_source(own, {source}, identity):
                await self._store(source, own)
            return None
        cluster = await _answer(identify())
        if cluster is None or identity.admits(cluster):
            return None
        if not _may_be_source(cluster, {source, own.region}, identity):
            remedy = (
                f"its address leads to another region's Kafka, {cluster}, not to {own}: point it "
                "back. If that is the source now, restart the nodes"
            )
            raise InvalidChangeError("from", source, remedy)
        await self._store(source, cluster)
        identity.adopt(cluster)
        return cluster

    async def _store(self, source: str, cluster: ClusterTraits) -> None:
        await save_setting(self._view.log, ACCEPTED + source, cluster._asdict())

    def _on_accepted(self, source: str, value: Any) -> None:
        brokers = tuple((host, port) for host, port in value["brokers"])
        accepted = ClusterTraits(value["cluster_id"], value["topic_id"], value["region"], brokers)
        if (refusal := self.obstacle(source)) and accepted.is_same(refusal.cluster):
            self.sources[source].identity.adopt(accepted)


def _may_be_source(cluster: ClusterTraits, names: set[str], identity: ClusterIdentity) -> bool:
    return cluster.region in {"", *names} and not identity.is_target(cluster)


async def _answer(question: Awaitable[_T]) -> _T | None:
    try:
        return await asyncio.wait_for(question, ANSWER_S)
    except (LogError, TimeoutError):
        return None
