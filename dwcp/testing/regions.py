"""Regions on this machine, driven from synchronous or asynchronous tests.

pytest loads this module in every run, so the rest of DWCP is imported only when regions start.
"""
# ruff: noqa: PLC0415

import asyncio
import contextlib
import threading
from collections.abc import Coroutine, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Self

from dwcp_packages import require_packages

if TYPE_CHECKING:
    from dwcp.demo.registries import Registries

LINKED_S: Final = 120.0
_POLL_S: Final = 0.1


class _RegionFields(NamedTuple):
    name: str
    bootstrap: str
    url: str
    config: Path


class Region(_RegionFields):
    """A running region.

    Attributes:
        name: Such as `east`.
        bootstrap: Its Kafka's `host:port`, for Kafka clients.
        url: Its first node's web address, for `Client`.
        config: That node's configuration file.
        registry: Its Schema Registry's URL, if it has one. This is no fifth field, because tests
            may unpack the four.
    """

    registry: str | None = None


class Regions(Mapping[str, Region]):
    """Each `Region` by name, with a Kafka and real nodes, linked over TLS.

    The fixture `dwcp_regions` gives one that runs. Elsewhere, `with` starts and stops it. Its
    methods block, also in an asynchronous test.

    Args:
        folder: For data and logs.
        names: Of the regions.
        config: Settings of every node, by section, such as `{"state": {"indexes": ["/host"]}}`.
        backend: `containers`, `embedded` or `auto`; default: DWCP_TEST_BACKEND, else `auto`.
        delay_ms: One-way delay of each link.
        node_count: Nodes in each region.
        registry: Whether each region starts a Schema Registry, with either back end as a process.
        registry_urls: Registries that are running already, by region.

    Attributes:
        backend: The one that runs; `backend_reason` says why.
    """

    def __init__(  # noqa: PLR0913 - the options of `dwcp_options`
        self,
        folder: Path | str,
        names: Sequence[str] = ("east", "west"),
        *,
        config: Mapping[str, Mapping[str, Any]] | None = None,
        backend: str | None = None,
        delay_ms: float = 5.0,
        node_count: int = 1,
        registry: bool = False,
        registry_urls: Mapping[str, str] | None = None,
    ) -> None:
        require_node_packages()
        from dwcp.demo.cluster import ClusterSettings
        from dwcp.testing.containers import choose_backend
        from schemas.ids import check_region

        if isinstance(names, str) or not names or len(set(names)) != len(names):
            raise ValueError(f"names = {names!r}: give a list of different names")
        config = config or {}
        registries = _registries(names, config, registry, registry_urls or {})
        self.folder = Path(folder).resolve()
        self.backend, self.backend_reason = choose_backend(backend)
        self._settings = ClusterSettings(
            [check_region("names", name) for name in names],
            self.folder,
            delay_ms,
            rate_bytes_per_s=None,
            node_count=node_count,
            node_config=config,
            registries=registries,
        )
        self._regions: dict[str, Region] = {}

    def __enter__(self) -> Self:
        from connectors.embedded.host import claiming_ports

        # The links are proxies. In a thread of their own they keep running while a test blocks.
        self._loop = asyncio.new_event_loop()
        thread = threading.Thread(target=self._loop.run_forever, name="dwcp-regions", daemon=True)
        thread.start()
        with contextlib.ExitStack() as stack:
            stack.callback(self._loop.close)
            stack.callback(thread.join)
            stack.callback(self._loop.call_soon_threadsafe, self._loop.stop)
            self._run(self._check_registries())
            with claiming_ports():
                self._run(self._build())
                stack.callback(lambda: self._run(self._cluster.stop()))
                self._run(self._cluster.start())
            self._run(self._wait_for_links())
            self._cleanup = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    def __getitem__(self, name: str) -> Region:
        if name not in self._regions:
            raise KeyError(f"no region {name!r}; running are {', '.join(self._regions)}")
        return self._regions[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._regions)

    def __len__(self) -> int:
        return len(self._regions)

    def cut(self, region: str | None = None, other: str | None = None) -> None:
        """Silence all links, or those of `region`, or those between it and `other`.

        Clients still reach all nodes.

        Raises:
            KeyError: There is no such region.
        """
        self._run(self._switch(region, other, is_cut=True))

    def heal(self, region: str | None = None, other: str | None = None) -> None:
        """Undo the `cut` of the same `region` and `other`, and wait until these links are up.

        Changes may still be on their way then, so read with a consistency token.

        Raises:
            TimeoutError: A link is not up after two minutes.
        """
        self._run(self._switch(region, other, is_cut=False))
        self._run(self._wait_for_links())

    def _run(self, work: Coroutine[Any, Any, None]) -> None:
        future = asyncio.run_coroutine_threadsafe(work, self._loop)
        try:
            future.result()
        finally:
            future.cancel()  # after Ctrl-C or a test's time-out

    async def _check_registries(self) -> None:
        from dwcp.demo.registries import check_reachable, with_registry

        for name, url in self._settings.registries.urls.items():
            state = with_registry(self._settings.node_config, url)["state"]
            await check_reachable("registry_urls", name, state["schema_registry"])

    async def _build(self) -> None:
        from dwcp.demo.cluster import DemoCluster
        from dwcp.testing.containers import CONTAINERS, ContainerBroker

        self._cluster = DemoCluster(self._settings)
        shared = self._settings.node_config.get("state", {}).get("schema_registry", {})
        for name, region in self._cluster.regions.items():
            if self.backend == CONTAINERS:
                region.broker = ContainerBroker()  # type: ignore[assignment] # as far as we use it
            config = region.nodes[0].config_path
            self._regions[name] = Region(name, region.broker.bootstrap, region.url, config)
            self._regions[name].registry = region.registry_url or shared.get("url")

    async def _switch(self, region: str | None, other: str | None, *, is_cut: bool) -> None:
        named = {self[name].name for name in (region, other) if name is not None}
        for ends, links in self._cluster.links.items():
            for link in links if named.issubset(ends) else ():
                if is_cut:
                    link.cut()
                else:
                    link.heal()

    async def _wait_for_links(self) -> None:
        deadline_s = self._loop.time() + LINKED_S
        for (source, target), links in self._cluster.links.items():
            while not links[0].is_cut and not await self._is_settled(source, target):
                if self._loop.time() > deadline_s:
                    raise TimeoutError(f"no link from {source} to {target}; logs: {self.folder}")
                await asyncio.sleep(_POLL_S)

    async def _is_settled(self, source: str, target: str) -> bool:
        """Tell whether a link is up, or one end was told to leave the other."""
        ours, theirs = await self._peer(source, target), await self._peer(target, source)
        is_wanted = ours["links"] and theirs["links"]
        return not is_wanted or any(link["state"] == "up" for link in ours["links"])

    async def _peer(self, region: str, peer: str) -> Any:
        from dwcp.client.http import get_json

        access = self._cluster.regions[region].read_access()
        answer = await get_json(self[region].url, "/federation", access)
        return next(row for row in answer["peers"] if row["region"] == peer)


def require_node_packages() -> None:
    """Raise an `ImportError` that names the project's module if it hides one that regions need."""
    require_packages("schemas", "streams", "connectors", "transport")


def _registries(
    names: Sequence[str], config: Mapping[str, Mapping[str, Any]], registry: object, urls: object
) -> "Registries":
    """Check the options `registry` and `registry_urls`; raises `ConfigError`."""
    from dwcp.demo.registries import Registries
    from schemas.errors import ConfigError

    example = f'"registry_urls": {{"{names[0]}": "http://127.0.0.1:8081"}}'
    if not isinstance(registry, bool):
        remedy = f"give True, or name running registries as {example}"
        raise ConfigError("registry", type(registry), remedy)
    if not isinstance(urls, Mapping) or not all(isinstance(url, str) for url in urls.values()):
        raise ConfigError("registry_urls", type(urls), f"give URLs by region, as {example}")
    if (registry or urls) and "url" in config.get("state", {}).get("schema_registry", {}):
        remedy = "give either it, or registry and registry_urls"
        raise ConfigError("state.schema_registry.url", None, remedy)
    registries = Registries(registry, dict(urls))
    registries.check_regions("registry_urls", names)
    return registries
