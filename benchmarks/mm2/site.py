"""The two Kafka clusters of a benchmark, with or without a WAN between them."""

import asyncio
import contextlib
import functools
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Iterable, Mapping
from pathlib import Path
from typing import Any, Final

from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    NewTopic,
    ResourcePatternType,
    ResourceType,
)

from benchmarks.wan.emulator import A_ADDRESS, B_ADDRESS, EmulatedWan, LinkShape, Side
from connectors.embedded.broker import KafkaBroker
from connectors.embedded.host import LOOPBACK, free_port
from connectors.embedded.settings import front
from dwcp.demo.shaper import ShapedLink
from tests.harness.three_brokers import ThreeBrokers

Row = dict[str, Any]

REQUEST_MAX_S: Final = 30.0
BROKER: Final = {
    "message.max.bytes": str(8 << 20),
    "replica.fetch.max.bytes": str(8 << 20),
    "socket.send.buffer.bytes": "-1",
    "socket.receive.buffer.bytes": "-1",
    "log.segment.delete.delay.ms": "0",  # else deleted copies reach the disk during later turns
    "log.retention.ms": "-1",  # a source may be kept for later runs
}
AUTHORIZER: Final = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
}


class TurnError(Exception):
    """A replicator's turn gave no figures; the other turns go on."""


class Site:
    """Two regions.

    Args:
        folder: For the brokers' data.
        wan: What lies between the regions; None for loopback.
        is_replicated: Whether the target has three brokers.
        can_hide: Whether the source has the authorizer that `hide` needs.
        source_folder: For the source's data, if they are to outlive the run.

    Attributes:
        source: Kafka of region `a`.
        target: Kafka of region `b`.
        source_from_b: Address of the source for who comes from `b`.
        target_for_replicator: Address of the target for a replicator.
        proxies: Before `source`, `target` and the nodes' `link`, if the site has any.
    """

    def __init__(
        self,
        folder: Path,
        wan: EmulatedWan | None,
        *,
        is_replicated: bool = False,
        can_hide: bool = False,
        source_folder: Path | None = None,
    ) -> None:
        self.replication_factor = 3 if is_replicated else 1
        self.folder = folder.resolve()
        self.wan = wan
        self.hosts = {"a": A_ADDRESS, "b": B_ADDRESS} if wan else {"a": LOOPBACK, "b": LOOPBACK}
        wide, settings = free_port(), BROKER | (AUTHORIZER if can_hide else {})
        if wan:
            way = f"WAN://{A_ADDRESS}:{wide}"
            settings |= {
                "listeners": way,
                "advertised.listeners": way,
                "listener.security.protocol.map": "WAN:PLAINTEXT",
            }
        self.source = KafkaBroker(
            source_folder or folder / "a", port=free_port(), settings=settings
        )
        self.target = (
            ThreeBrokers(folder / "b")
            if is_replicated
            else KafkaBroker(folder / "b", port=free_port(), settings=BROKER)
        )
        self.source_from_b = f"{A_ADDRESS}:{wide}" if wan else self.source.bootstrap
        self.target_for_replicator = self.target.bootstrap
        self.proxies: dict[str, ShapedLink] = {}

    async def add_proxies(self) -> None:
        """Let replicators reach both brokers through proxies; call it before these start."""
        self.source, self.source_from_b = await self._behind_proxy("source")
        self.target, self.target_for_replicator = await self._behind_proxy("target")

    async def proxy(self, place: str, port: int) -> int:
        """Put a proxy before a port on loopback, and return its own port."""
        if place in self.proxies:
            await self.proxies[place].stop()
        self.proxies[place] = ShapedLink(LOOPBACK, port, delay_ms=0)
        return await self.proxies[place].start()

    async def _behind_proxy(self, place: str) -> tuple[KafkaBroker, str]:
        proxy_port = await self.proxy(place, port := free_port())
        settings = BROKER | front(port, proxy_port)
        broker = KafkaBroker(self.folder / place, port=free_port(), settings=settings)
        return broker, f"{LOOPBACK}:{proxy_port}"

    @property
    def kafka_pids(self) -> list[int]:
        """Of the single brokers that run."""
        brokers = [kafka for kafka in (self.source, self.target) if isinstance(kafka, KafkaBroker)]
        return [broker.pid for broker in brokers if broker.pid is not None]

    def bootstrap(self, side: Side) -> str:
        """Return the address of a region's Kafka, from within that region."""
        return self.source.bootstrap if side == "a" else self.target.bootstrap

    def inside(self, side: Side) -> contextlib.AbstractContextManager[None]:
        """Let sockets, threads and processes that are made in the block belong to a region."""
        return self.wan.inside(side) if self.wan else contextlib.nullcontext()

    def line_bytes(self) -> int:
        """Return what the link has carried, both ways."""
        assert self.wan is not None, "there is no link"
        return sum(way["bytes"] for way in self.wan.counters().values())

    @functools.cached_property
    def admins(self) -> Mapping[Side, AdminClient]:
        """A client in each region."""
        admins: dict[Side, AdminClient] = {}
        for side in ("a", "b"):
            with self.inside(side):
                admins[side] = AdminClient({"bootstrap.servers": self.bootstrap(side)})
        return admins

    def create(self, side: Side, topic: str, partition_count: int) -> None:
        """Create a topic."""
        created = self.admins[side].create_topics([NewTopic(topic, partition_count, 1)])
        created[topic].result(REQUEST_MAX_S)

    def delete(self, side: Side, topics: Iterable[str]) -> None:
        """Delete those of the topics that exist."""
        for deleted in self.admins[side].delete_topics([*topics]).values():
            try:
                deleted.result(REQUEST_MAX_S)
            except KafkaException as error:
                if error.args[0].code() != KafkaError.UNKNOWN_TOPIC_OR_PART:
                    raise

    def hide(self, topics: Iterable[str]) -> None:
        """Take topics out of the source's listings, so that a pattern does not find them yet."""
        denials = [AclBinding(*_denial(topic)) for topic in topics]
        for created in self.admins["a"].create_acls(denials).values():
            created.result(REQUEST_MAX_S)

    def reveal(self, topics: Iterable[str | None]) -> None:
        """Undo `hide`: to a running replicator, a full topic appears. None stands for all."""
        denials = [AclBindingFilter(*_denial(topic)) for topic in topics]
        for deleted in self.admins["a"].delete_acls(denials).values():
            deleted.result(REQUEST_MAX_S)


def _denial(topic: str | None) -> tuple[Any, ...]:
    resource = (ResourceType.TOPIC, topic, ResourcePatternType.LITERAL)
    return (*resource, "User:*", "*", AclOperation.ALL, AclPermissionType.DENY)


@contextlib.asynccontextmanager
async def open_site(
    line: LinkShape | None = None,
    *,
    has_proxies: bool = False,
    congestion_control: str | None = None,
    **options: Any,
) -> AsyncIterator[Site]:
    """Run the brokers of a new `Site` during the block."""
    with (
        tempfile.TemporaryDirectory(prefix="dwcp-mm2-") as folder,
        EmulatedWan(line, backward=line) if line else contextlib.nullcontext() as wan,
    ):
        if wan and congestion_control:
            wan.set_congestion_control(congestion_control)
        site = Site(Path(folder), wan, **options)
        try:
            if has_proxies:
                await site.add_proxies()
            if wan:  # a thread is in one namespace at a time
                with site.inside("a"):
                    await site.source.start()
                with site.inside("b"):
                    await site.target.start()
            else:
                await asyncio.gather(site.source.start(), site.target.start())
            yield site
        finally:
            vars(site).pop("admins", None)  # they would complain about the brokers' end
            for broker in (site.source, site.target):
                if isinstance(broker, KafkaBroker) and broker.data_dir.is_relative_to(site.folder):
                    broker.kill()  # an orderly stop flushes every partition
            await asyncio.gather(site.source.stop(), site.target.stop())
            await asyncio.gather(*(proxy.stop() for proxy in site.proxies.values()))


def default_congestion_control() -> str:
    """Return the host's, which new namespaces inherit."""
    return Path("/proc/sys/net/ipv4/tcp_congestion_control").read_text().strip()


def say(text: str) -> None:
    """Show progress."""
    sys.stderr.write(f"{time.strftime('%X')} {text}\n")
