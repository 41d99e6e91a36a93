"""Some regions on one machine: a Kafka and node processes each, joined by shaped links."""
# ruff: noqa: E402

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from connectors.private_files import FOLDER_MODE
from dwcp_packages import require_packages

require_packages("schemas", "streams", "connectors", "transport")

from connectors.embedded.broker import KafkaBroker
from connectors.embedded.host import LOOPBACK, free_port, local_address
from connectors.embedded.process import GuardedProcess
from connectors.embedded.registry import EmbeddedRegistry
from dwcp.certs.authority import Authority
from dwcp.client.http import NodeAccess, get_json, post_json
from dwcp.config.access import SecretConfig
from dwcp.demo.control import DemoControl
from dwcp.demo.node import NodeProcess
from dwcp.demo.registries import Registries, with_registry
from dwcp.demo.shaper import ShapedLink
from dwcp.demo.switch import RegionSwitch
from dwcp.topology import MESH, linked_pairs
from schemas.errors import ConfigError, NodeError

CLUSTER: Final = "demo"

LinkMaker = Callable[[int], ShapedLink]
"""Makes the link to a port of this machine."""


@dataclass(frozen=True, slots=True)
class ClusterSettings:
    """What the demo's regions are like.

    Attributes:
        regions: Their names.
        data_dir: Where everything of theirs is kept.
        delay_ms: One-way delay of every link.
        rate_bytes_per_s: What every link carries each way; None for no limit.
        partition_count: Partitions of the state topic.
        is_plain: Whether the links are not encrypted; else by an authority of the cluster's own.
        profiled: Region whose first node writes a profile when it stops, if any.
        node_count: Nodes in each region.
        node_config: Further settings of every node, by section.
        kafka_port: First port to try for Kafkas, `web_port` for nodes' web servers; None: any.
        topology: Who links with whom; all but a mesh need `gossip`.
        gossip: Whether the regions let their peers forward.
        registries: Their Schema Registries.
        registry_port: First port to try for those that they start; None: any.
        is_killable: Whether their consoles can kill and restart them.
    """

    regions: Sequence[str]
    data_dir: Path
    delay_ms: float = 25.0
    rate_bytes_per_s: float | None = 12_500_000.0
    partition_count: int = 4
    is_plain: bool = False
    profiled: str | None = None
    node_count: int = 1
    node_config: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    kafka_port: int | None = None
    web_port: int | None = None
    topology: str = MESH
    gossip: bool = False
    registries: Registries = field(default_factory=Registries)
    registry_port: int | None = None
    is_killable: bool = False


async def _start_all(starts: Iterable[Awaitable[None]]) -> None:
    """Raise the first error only when all have ended, so that nothing starts after a `stop`."""
    for error in await asyncio.gather(*starts, return_exceptions=True):
        if error is not None:
            raise error


class DemoRegion:
    """One region's Kafka and nodes.

    Attributes:
        images: Its nodes' `move.folder`.
        broker: Its Kafka.
        registry: The Schema Registry that it starts, if any.
        registry_url: The address of that one, or of a given one.
        nodes: Its nodes.
        peers: Addresses of the other regions' nodes, by region.
        web: More settings of its nodes' web servers.
    """

    def __init__(self, name: str, settings: ClusterSettings) -> None:
        self.name = name
        self.folder = settings.data_dir.absolute() / name
        self.images = self.folder / "images"
        self.broker = KafkaBroker(self.folder / "kafka", port=free_port(settings.kafka_port))
        self.registry: EmbeddedRegistry | None = None
        self.registry_url = settings.registries.urls.get(name)
        if settings.registries.starts_one(name):
            port = free_port(settings.registry_port)
            self.registry = EmbeddedRegistry(self.folder / "registry", port=port)
            self.registry_url = self.registry.url
        self.nodes = [
            NodeProcess(
                f"{name}-{number}",
                self.folder / f"node-{number}",
                is_profiled=number == 1 and name == settings.profiled,
                web_port=settings.web_port,
            )
            for number in range(1, settings.node_count + 1)
        ]
        self.peers: dict[str, list[str]] = {}
        self.web: dict[str, Any] = {}
        self._settings = settings

    @property
    def url(self) -> str:
        """The first node's web address."""
        return self.nodes[0].url

    @property
    def node(self) -> GuardedProcess:
        """The first node's process."""
        return self.nodes[0].process

    @property
    def profile_path(self) -> Path:
        """Where the first node's profile is, if it is the profiled one."""
        return self.nodes[0].profile_path

    def read_access(self) -> NodeAccess:
        """Return what lets us read from the nodes."""
        web = self._settings.node_config.get("web", {})
        secret = web.get("read_token") or web.get("write_token")
        token = SecretConfig.model_validate(secret).read("web.read_token") if secret else None
        return NodeAccess(token=token)

    @property
    def servers(self) -> list[KafkaBroker | EmbeddedRegistry]:
        """What its nodes need."""
        return [self.broker] if self.registry is None else [self.broker, self.registry]

    @property
    def is_running(self) -> bool:
        """Whether none of its processes has ended."""
        registry = self.registry.process if self.registry else None
        if registry is not None and registry.exit_code is not None:
            return False
        return self.broker.is_running and all(node.is_running for node in self.nodes)

    def kill(self) -> None:
        """Send SIGKILL to its nodes, its broker and its own registry."""
        for node in self.nodes:
            node.kill()
        self.broker.kill()
        if self.registry is not None and self.registry.process is not None:
            self.registry.process.kill()

    async def stop(self) -> None:
        """Stop its processes, nodes first, and wait until they are gone."""
        await self.stop_node()
        await asyncio.gather(*(server.stop() for server in self.servers))

    async def restart(self) -> None:
        """Start its processes again, with their data and ports. A failure leaves none running."""
        await self.stop()  # some may have outlived the others
        try:
            await _start_all(server.start() for server in self.servers)
            await self.start_nodes()
        except Exception:
            await self.stop()
            raise

    async def start_node(self, number: int = 0) -> None:
        """Start a node and wait until it is ready.

        Raises:
            NodeError: It ended or did not answer; with the end of its log.
        """
        await self.nodes[number].start(self._config())

    async def start_nodes(self) -> None:
        """Start all nodes."""
        await _start_all(self.start_node(number) for number in range(len(self.nodes)))

    async def stop_node(self) -> None:
        """Stop all nodes in an orderly way."""
        await asyncio.gather(*(node.stop() for node in self.nodes))

    def kill_node(self) -> None:
        """Kill the first node with SIGKILL."""
        self.nodes[0].kill()

    def stored_bytes(self, topic: str) -> int:
        """Return what the region's Kafka stores of a topic, as its producers compressed it."""
        logs = self.broker.data_dir.glob(f"log/{topic}-[0-9]*/*.log")
        return sum(path.stat().st_size for path in logs)

    def _config(self) -> dict[str, Any]:
        state = {"partition_count": self._settings.partition_count, "snapshot_interval_s": 10}
        more = with_registry(self._settings.node_config, self.registry_url)
        return {
            **({"gossip": {"enabled": True}} if self._settings.gossip else {}),
            **more,
            "region": self.name,
            "cluster": CLUSTER,
            "kafka": {"bootstrap": self.broker.bootstrap, **more.get("kafka", {})},
            "state": {**state, **more.get("state", {})},
            "link": {**self._encryption(), **more.get("link", {})},
            "web": {**self.web, **more.get("web", {})},
            "move": {"folder": str(self.images)},
            "peers": {r: a if len(a) > 1 else a[0] for r, a in self.peers.items()},
        }

    def _encryption(self) -> dict[str, Any]:
        if self._settings.is_plain:
            return {"plain": True}
        folder = self._settings.data_dir / "certs"
        names = {"ca": "ca.pem", "cert": f"{self.name}.pem", "key": f"{self.name}.key"}
        return {"tls": {kind: str(folder / name) for kind, name in names.items()}}


class DemoCluster:
    """All regions and the links between them.

    Args:
        settings: What they are like.
        make_link: Makes each link; the settings' shape if None.

    Attributes:
        regions: By name.
        links: By (from, to), one for each node of `to`; `from` ships its log by it.
    """

    def __init__(self, settings: ClusterSettings, make_link: LinkMaker | None = None) -> None:
        self._settings = settings
        self._make_link = make_link or self._shaped
        self.regions = {name: DemoRegion(name, settings) for name in settings.regions}
        self.links: dict[tuple[str, str], list[ShapedLink]] = {}
        killable = self.regions if settings.is_killable else {}
        switches = {name: RegionSwitch(one, self._settle) for name, one in killable.items()}
        self._control = DemoControl(self.links, switches)
        for name, region in self.regions.items():
            others = {other: url for other, url in self.urls.items() if other != name}
            region.web = {"regions": others, "demo": self._control.url}

    async def start(self) -> None:
        """Start brokers, registries, links and nodes."""
        for region in self.regions.values():
            region.folder.mkdir(FOLDER_MODE, parents=True, exist_ok=True)
        if not self._settings.is_plain:
            self._issue_certificates()
        await self._control.start()
        await _start_all(server.start() for server in self._servers())
        for left, right in linked_pairs(self._settings.topology, list(self.regions)):
            await self._join(self.regions[left], self.regions[right])
            await self._join(self.regions[right], self.regions[left])
        await _start_all(region.start_nodes() for region in self.regions.values())

    async def wait_for_routes(self, timeout_s: float = 15.0) -> None:
        """Give every region time to hear of every other one; status tells if one has not."""
        with contextlib.suppress(TimeoutError, NodeError):
            async with asyncio.timeout(timeout_s):
                for url in self.urls.values():
                    while True:
                        rows = (await get_json(url, "/status"))["origins"]
                        is_complete = len({row["origin"] for row in rows}) >= len(self.regions) - 1
                        if is_complete and all(row["state"] != "down" for row in rows):
                            break
                        await asyncio.sleep(0.1)

    async def _settle(self) -> None:
        """Let a restarted region link again, unless a cut link makes waiting futile."""
        if not any(link.is_cut for links in self.links.values() for link in links):
            await self.wait_for_routes()

    async def join(self, name: str) -> DemoRegion:
        """Start one more region and tell the others of it, while they run."""
        region = DemoRegion(name, self._settings)
        region.web = {"regions": self.urls, "demo": self._control.url}
        region.folder.mkdir(FOLDER_MODE, parents=True, exist_ok=True)
        others = list(self.regions.values())
        self.regions[name] = region
        if not self._settings.is_plain:
            Authority(self._settings.data_dir / "certs").issue(name)
        await _start_all(server.start() for server in region.servers)
        for other in others:
            await self._join(region, other)
            await self._join(other, region)
        await region.start_nodes()
        for other in others:
            body = {"region": name, "addresses": other.peers[name]}
            await post_json(other.url, "/federation/join", body)
        return region

    def _issue_certificates(self) -> None:
        authority = Authority(self._settings.data_dir / "certs")
        if not authority.ca_path.exists():  # else of an earlier run in the same folder
            authority.init(CLUSTER)
        if (cluster := authority.cluster()) != CLUSTER:
            remedy = f"it holds the certificates of the cluster {cluster}: choose another folder"
            raise ConfigError("--data-dir", str(self._settings.data_dir), remedy)
        for name in self.regions:
            authority.issue(name)

    async def stop(self) -> None:
        """Stop everything, nodes first."""
        regions = self.regions.values()
        await self._control.stop()  # or it could restart what has been stopped
        await asyncio.gather(*(region.stop_node() for region in regions))
        await asyncio.gather(*(link.stop() for links in self.links.values() for link in links))
        await asyncio.gather(*(server.stop() for server in self._servers()))

    def _servers(self) -> list[KafkaBroker | EmbeddedRegistry]:
        return [server for region in self.regions.values() for server in region.servers]

    def cut(self, region: str) -> None:
        """Cut all links of a region, both ways."""
        for link in self.links_of(region):
            link.cut()

    def heal(self, region: str) -> None:
        """Heal them."""
        for link in self.links_of(region):
            link.heal()

    def links_of(self, region: str) -> Iterator[ShapedLink]:
        """Yield all links that begin or end in a region."""
        for ends, links in self.links.items():
            if region in ends:
                yield from links

    @property
    def control_url(self) -> str:
        """Address of `DemoControl`, which answers even while all regions are down."""
        return self._control.url

    @property
    def bootstraps(self) -> dict[str, str]:
        """Kafka address of each region."""
        return {name: region.broker.bootstrap for name, region in self.regions.items()}

    @property
    def urls(self) -> dict[str, str]:
        """Web address of each region's first node."""
        return {name: region.url for name, region in self.regions.items()}

    def _shaped(self, port: int) -> ShapedLink:
        settings = self._settings
        return ShapedLink(
            LOOPBACK,
            port,
            delay_ms=settings.delay_ms,
            rate_bytes_per_s=settings.rate_bytes_per_s,
        )

    async def _join(self, origin: DemoRegion, target: DemoRegion) -> None:
        links = [self._make_link(node.link_port) for node in target.nodes]
        self.links[origin.name, target.name] = links
        ports = [await link.start() for link in links]
        origin.peers[target.name] = [local_address(port) for port in ports]
