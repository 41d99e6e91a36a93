"""Two real regions, each a Kafka and a node with TLS, at the ends of an emulated WAN."""

import asyncio
import contextlib
import tempfile
import threading
import time
from collections.abc import Coroutine, Iterable, Iterator, Mapping
from concurrent.futures import Future
from pathlib import Path
from typing import Any, Protocol, TypeVar

from benchmarks.wan.emulator import A_ADDRESS, B_ADDRESS, EmulatedWan, Side
from connectors.embedded.broker import KafkaBroker
from connectors.embedded.host import free_port
from dwcp.certs.authority import Authority
from dwcp.client.http import get_json, post_json
from dwcp.demo.node import NodeProcess
from dwcp.demo.steady import steady_load
from streams.monitoring.histogram import Histogram

T = TypeVar("T")


class TwoSides(Protocol):
    """Two network namespaces, such as those of an `EmulatedWan`."""

    def inside(self, side: Side) -> contextlib.AbstractContextManager[None]:
        """Keep this thread in one."""


class SideLoop:
    """An event loop on one side. It has a thread, because a network namespace belongs to one."""

    def __init__(self, sides: TwoSides, side: Side) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        with sides.inside(side):
            self._thread.start()

    def submit(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        """Run a coroutine there."""
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    def close(self) -> None:
        """Stop the loop."""
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


class WanRegion(SideLoop):
    """One region, whose node listens at its end of the WAN, or at `host`."""

    def __init__(self, sides: TwoSides, name: Side, folder: Path, host: str = "") -> None:
        super().__init__(sides, name)
        self.name = name
        self.broker = KafkaBroker(folder / name / "kafka", port=free_port())
        host = host or (A_ADDRESS if name == "a" else B_ADDRESS)
        self.node = NodeProcess(f"{name}-1", folder / name / "node", host=host)
        self._certs = folder / "certs"

    def get(self, path: str) -> dict[str, Any]:
        """Ask the node."""
        return self.submit(get_json(self.node.url, path)).result()

    def post(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """Tell the node."""
        return self.submit(post_json(self.node.url, path, body)).result()

    def wait_for_link(self, samples: int = 5, timeout_s: float = 60) -> None:
        """Wait until the outgoing link has run for some seconds."""
        deadline_s = time.monotonic() + timeout_s
        while not any(len(link["samples"]) >= samples for link in self.get("/links")["links"]):
            if time.monotonic() > deadline_s:
                raise TimeoutError(f"{self.name} has no link after {timeout_s} s")
            time.sleep(0.2)

    async def restart_node(self, peer: "WanRegion", settings: Mapping[str, Any]) -> None:
        """Start the node with the defaults and `settings`, stopping it first if it runs."""
        files = {"ca": "ca.pem", "cert": f"{self.name}.pem", "key": f"{self.name}.key"}
        tls = {kind: str(self._certs / name) for kind, name in files.items()}
        await self.node.stop()
        await self.node.start(
            {
                **settings,
                "region": self.name,
                "cluster": "wan",
                "kafka": {"bootstrap": self.broker.bootstrap},
                "link": {"tls": tls, **settings.get("link", {})},
                "peers": {peer.name: peer.node.link_address},
            }
        )

    @contextlib.contextmanager
    def writing(self, changes_per_s: float) -> Iterator[None]:
        """Write the demo's documents at a steady rate."""
        load = steady_load({self.name: self.broker.bootstrap}, changes_per_s)
        writer = self.submit(load.__aenter__()).result()
        try:
            yield
            if writer.done():  # it failed, so the figures are of an idle link
                writer.result()
        finally:
            self.submit(load.__aexit__(None, None, None)).result()

    def close(self) -> None:
        """Stop the node, the broker and the loop."""
        self.submit(self.node.stop()).result()
        self.submit(self.broker.stop()).result()
        super().close()


def latency_counts(status: Mapping[str, Any]) -> list[int]:
    """Return the counts of a node's `Histogram` of times from write to visible."""
    buckets = status["visible_ms"]["buckets"]
    return [buckets.get(str(number), 0) for number in range(len(Histogram().counts))]


def median_and_p99_ms(before: Iterable[int], after: Iterable[int]) -> tuple[float, float]:
    """Return these quantiles of the times between two `latency_counts`; 0 if there are none."""
    latencies = Histogram()
    latencies.add(new - old for new, old in zip(after, before, strict=True))
    return latencies.quantile_ms(0.5), latencies.quantile_ms(0.99)


@contextlib.contextmanager
def wan_regions(
    wan: EmulatedWan, settings: Mapping[str, Any] | None = None
) -> Iterator[tuple[WanRegion, WanRegion]]:
    """Run the regions `a` and `b`."""
    with (
        tempfile.TemporaryDirectory(prefix="dwcp-wan-") as folder,
        contextlib.closing(WanRegion(wan, "a", Path(folder))) as a,
        contextlib.closing(WanRegion(wan, "b", Path(folder))) as b,
    ):
        start_regions(a, b, Path(folder), settings or {})
        yield a, b


def start_regions(a: WanRegion, b: WanRegion, folder: Path, settings: Mapping[str, Any]) -> None:
    """Issue their certificates, and start them as each other's peers."""

    async def start(region: WanRegion, peer: WanRegion) -> None:
        await region.broker.start()
        await region.restart_node(peer, settings)

    authority = Authority(folder / "certs")
    authority.init("wan")
    for region in (a, b):
        authority.issue(region.name)
    for started in (a.submit(start(a, b)), b.submit(start(b, a))):
        started.result()
