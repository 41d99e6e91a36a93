"""The Faust driver of a user's app: it drops no record in a rebalance, and ends after a crash.

The private names are those of the pinned faust-streaming; `tests/unit/test_private_names.py` fails
when one moves.
"""

import asyncio
from collections.abc import Iterable
from typing import Any, Final

from faust.transport.drivers import aiokafka as faust_driver

from connectors.kafka import faust_transport

LISTED_S: Final = 60.0
POLL_S: Final = 0.1


class _Consumer(faust_transport.Consumer):
    _deferred: frozenset[Any] = frozenset()

    def resume_partitions(self, tps: Iterable[Any]) -> None:
        """In a rebalance, let agents' partitions wait for `resume_flow`.

        After restoring tables, Faust resumes them, seeks, and only then empties the agents'
        queues. A record that was fetched meanwhile would be dropped, and not read again.
        """
        resumed = set(tps)
        if self.app.rebalancing:
            self._deferred |= {tp for tp in resumed if not self._is_changelog_tp(tp)}
        super().resume_partitions(resumed - self._deferred)

    def pause_partitions(self, tps: Iterable[Any]) -> None:
        paused = set(tps)
        self._deferred -= paused
        super().pause_partitions(paused)

    def resume_flow(self) -> None:
        deferred, self._deferred = self._deferred, frozenset()
        super().resume_partitions(deferred)
        super().resume_flow()

    async def _getmany(self, active_partitions: set[Any] | None, timeout: float) -> Any:
        """Fetch with a copy. If the set empties meanwhile, aiokafka takes that for all partitions.

        Faust would then drop the records of the paused ones, and not read them again.
        """
        return await super()._getmany(active_partitions and set(active_partitions), timeout)

    async def commit(self, *args: Any, **options: Any) -> bool:
        """After a crash the consumer's thread answers no more: the worker would never exit."""
        return not self.crashed and await super().commit(*args, **options)


class CommittedTransport(faust_transport.Transport):
    """The transport whose consumer is `read_committed`."""

    Consumer = _Consumer

    async def _really_create_topic(
        self, owner: Any, client: Any, topic: str, *args: Any, **options: Any
    ) -> None:
        """Wait until Kafka lists it. Faust would take a new table for one without partitions."""
        await super()._really_create_topic(owner, client, topic, *args, **options)
        async with asyncio.timeout(LISTED_S):
            while not owner.should_stop:
                if topic in (await client.fetch_all_metadata()).topics():
                    return
                await asyncio.sleep(POLL_S)


def client_settings(conf: Any) -> dict[str, Any]:
    """Return aiokafka's settings for the brokers and the login of an app."""
    return {
        "bootstrap_servers": faust_driver.server_list(conf.broker, CommittedTransport.default_port),
        "client_id": conf.broker_client_id,
        **faust_driver.credentials_to_aiokafka_auth(conf.broker_credentials, conf.ssl_context),
    }
