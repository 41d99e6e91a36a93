"""Convergence time and bytes of gossip, by topology and region count.

    python -m benchmarks.gossip [--regions 3,5,10] [--topologies mesh,ring] [--rate 200] [--json]
    python -m benchmarks.gossip --real
    python -m benchmarks.gossip --idle [--regions 2,5,7] [--seconds 30] [--json]

By default the product's nodes run in virtual time, with Kafka in memory and 33 ms one way. Bytes
are exact (frames, before TLS and TCP); times leave out Kafka and CPU. The load is the demo's
documents. The mesh is the rival: it needs no forwarding.

`--real` starts a ring of four with real Kafka, cuts one link for good, then kills and restarts a
node, and reports how long convergence takes after each.

`--idle` starts a mesh of real regions, with TLS, gossip and 12 partitions, and writes nothing. It
reports the mean of their nodes: CPU, memory, bytes sent on links, and bytes appended to Kafka.
"""

import argparse
import asyncio
import contextlib
import json
import operator
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

import psutil
from rich.console import Console
from rich.progress import track
from rich.table import Table

from benchmarks.machine import machine
from connectors.log import NewRecord, RecordRange
from dwcp.client.http import get_json, post_json
from dwcp.config.region import StateConfig
from dwcp.demo.cluster import ClusterSettings, DemoCluster
from dwcp.demo.generator import generate
from dwcp.demo.steady import steady_load
from dwcp.topology import TOPOLOGIES, linked_pairs
from schemas.changes import dump_text
from schemas.partitioning import partition_of
from streams import topics
from streams.state.records.replication import decode_batch
from tests.harness import virtual_time
from tests.harness.events import event, put
from tests.harness.regions import Regions, new_broker
from tests.harness.simulated.topology import Federation
from transport.frame import Frame, FrameType
from transport.session.control import ControlConnection

PARTITIONS = 4
WARM_UP_S = 6
STALENESS_BOUND_S = 5.0
LOAD_DEFAULTS = {"regions": "3,5,10", "seconds": 5}
IDLE_DEFAULTS = {"regions": "2,5,7", "seconds": 30}
IDLE_PARTITIONS = 12  # as in the Helm sample
IDLE_WARM_UP_S = 10
START_S = 180  # all regions start at once

console = Console(stderr=True)


def main() -> None:
    """Run and report."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--regions", help="region counts; 3,5,10, or 2,5,7 with --idle")
    parser.add_argument("--topologies", default=",".join(TOPOLOGIES))
    parser.add_argument(
        "--rate", type=int, default=200, help="changes a second, all regions together"
    )
    parser.add_argument("--seconds", type=int, help="5 of load, or 30 with --idle")
    parser.add_argument("--no-cut", action="store_true", help="skip the run with a link cut")
    parser.add_argument("--real", action="store_true")
    parser.add_argument("--idle", action="store_true")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    parser.set_defaults(**(IDLE_DEFAULTS if options.idle else LOAD_DEFAULTS))
    options = parser.parse_args()
    if options.idle:
        counts = map(int, options.regions.split(","))
        rows = [asyncio.run(measure_idle(count, options.seconds)) for count in counts]
    elif options.real:
        rows = [asyncio.run(measure_real_ring())]
    else:
        cases = [
            (t, int(n)) for n in options.regions.split(",") for t in options.topologies.split(",")
        ]
        rows = [
            virtual_time.run(
                measure(*case, options.rate, options.seconds, with_cut=not options.no_cut)
            )
            for case in track(cases, "simulating", console=console)
        ]
    if options.json:
        sys.stdout.write(json.dumps({"machine": machine(), "rows": rows}) + "\n")
        return
    names = [name for name in rows[0] if name != "aim_s"]  # only a key for released programs
    table = Table(*(name.replace("_", " ") for name in names), box=None)
    for row in rows:
        table.add_row(*("-" if row[name] is None else str(row[name]) for name in names))
    Console().print(table)


@contextlib.contextmanager
def counting() -> Iterator[Counter[str]]:
    """Count the bytes of control frames, also by type, and of all changes that arrive anywhere."""
    totals = Counter[str]()

    queue_frame = ControlConnection.queue_frame

    def queue(session: ControlConnection, frame: Frame) -> int:
        size_bytes = queue_frame(session, frame)
        if frame.type is not FrameType.UNIT:
            totals["control"] += size_bytes
            totals[frame.type.name] += size_bytes
        return size_bytes

    def decode(raw: bytes) -> list[RecordRange]:
        ranges = decode_batch(raw)
        totals["received"] += sum(r.size_bytes for part in ranges for r in part.records if r.key)
        return ranges

    with (
        patch.object(ControlConnection, "queue_frame", queue),
        patch("streams.state.gossip.receiving.replica_writer.decode_batch", decode),
    ):
        yield totals


async def measure(
    topology: str, count: int, rate: int, seconds: int, *, with_cut: bool = True
) -> dict[str, Any]:
    """Write at a steady rate; then again with a link cut, where the topology can spare one."""
    names = [f"region-{number}" for number in range(count)]
    async with Federation(linked_pairs(topology, names), PARTITIONS) as federation:
        figures = await measure_in(federation, names, rate, seconds, with_cut=with_cut)
    return {"topology": topology, "regions": count, **figures}


async def measure_in(
    federation: Federation, names: list[str], rate: int, seconds: int, *, with_cut: bool
) -> dict[str, Any]:
    """Return the figures of one federation; the link between the first two regions is cut."""
    count = len(names)
    await federation.start()
    await federation.sleep(WARM_UP_S)
    links = [sender.status for name in names for sender in federation[name].node.senders]
    wire_before = sum(link.wire_bytes for link in links)
    with counting() as totals:
        written = await write(federation, rate, seconds)
        converge_s = await converge(federation)
    data = sum(link.wire_bytes for link in links) - wire_before
    wire_bytes = totals["control"] + data
    row = {
        "converge_s": converge_s,
        "copies": round(totals["received"] / written / (count - 1), 2),
        "bytes_per_change": round(data / (rate * seconds) / (count - 1)),
        "control_pct_of_wire": round(100 * totals["control"] / wire_bytes, 1),
        **{
            f"{kind.name.lower()}_pct": round(100 * totals[kind.name] / wire_bytes, 1)
            for kind in (FrameType.HEARTBEAT, FrameType.ACK, FrameType.RECEIVED)
        },
        "control_pct_of_raw": round(100 * totals["control"] / totals["received"], 1),
        "after_cut_s": None,
        "copies_after_cut": None,
    }
    if with_cut and len(federation.graph.edges) >= count:
        federation.cut(*names[:2])
        with counting() as totals:
            written = await write(federation, rate, 1)
            row["after_cut_s"] = round(1 + await converge(federation), 2)
            await federation.sleep(2)  # repeats may still be in flight
        row["copies_after_cut"] = round(totals["received"] / written / (count - 1), 2)
    return row


async def write(federation: Federation, rate: int, seconds: int) -> int:
    """Write documents, one record each; returns their bytes."""
    size_bytes = 0
    for item in generate("documents", rate * seconds, list(federation.regions), seconds):
        change = put(item.entity, dump_text(item.document or {}), origin_region=item.region)
        record = NewRecord(item.entity.encode(), event(change))
        partition = partition_of(item.entity, PARTITIONS)
        await federation[item.region].node.log.append(topics.STATE, partition, [record])
        size_bytes += record.size_bytes
        await asyncio.sleep(1 / rate)
    return size_bytes


async def converge(federation: Federation) -> float:
    """Return how long it takes until every region has applied all that is written now."""
    ends = {name: r.cluster.offsets(topics.STATE) for name, r in federation.regions.items()}

    def has_converged() -> bool:
        return all(
            state.vector.get(origin, 0) >= ends[origin][partition][1]
            for region in federation.regions.values()
            for partition, state in region.node.manager.view.store.partitions.items()
            for origin in ends
        )

    return float(round(await federation.until(has_converged, 60, "convergence"), 2))


async def measure_real_ring() -> dict[str, Any]:
    """Time a counter through a ring of four real regions under a light load."""
    with tempfile.TemporaryDirectory(prefix="dwcp-gossip-") as folder:
        cluster = DemoCluster(ClusterSettings("abcd", Path(folder), topology="ring", gossip=True))
        try:
            with console.status("a ring of four"):
                await cluster.start()
                await cluster.wait_for_routes()
                async with steady_load(cluster.bootstraps, 20):
                    whole_s = await count_up(cluster, 4)
                    for link in cluster.links["a", "b"] + cluster.links["b", "a"]:
                        link.cut()
                    cut_s = await count_up(cluster, 8)
                    cluster.regions["c"].kill_node()
                    await cluster.regions["c"].stop_node()  # reaps the process
                    killed_s = time.monotonic()
                    await cluster.regions["c"].start_node()
                    restart_s = round(time.monotonic() - killed_s, 2)
                    ready_s = await count_up(cluster, 12)
        finally:
            await cluster.stop()
    return {
        "converge_s": whole_s,
        "after_cut_s": cut_s,
        "restart_s": restart_s,
        "after_restart_s": ready_s,
        "aim_s": 2 * STALENESS_BOUND_S,
    }


async def count_up(cluster: DemoCluster, expected: int) -> float:
    """Add 1 in every region; returns the seconds until all show the sum."""
    began_s, urls = time.monotonic(), cluster.urls.values()
    body = {"entity": "counter", "add": {"/n": 1}}
    answers = await asyncio.gather(*(post_json(url, "/state", body) for url in urls))
    async with asyncio.timeout(120):
        for url, answer in zip(urls, answers, strict=True):
            path = f"/state/counter?token={answer['token']}"
            while (await get_json(url, path))["document"] != {"n": expected}:  # noqa: ASYNC110 - another process
                await asyncio.sleep(0.05)
    return round(time.monotonic() - began_s, 2)


class Spent(NamedTuple):
    """What all regions together have used so far."""

    wall_s: float
    cpu_s: float
    link_bytes: int
    kafka_bytes: int


async def measure_idle(count: int, seconds: int) -> dict[str, Any]:
    """Return what one node costs in a mesh of real regions that nobody writes to."""
    names = [f"region-{number}" for number in range(count)]
    state = {"snapshot_interval_s": StateConfig().snapshot_interval_s}
    with tempfile.TemporaryDirectory(prefix="dwcp-gossip-") as folder:
        cluster = Regions(
            Path(folder),
            names,
            make_broker=lambda region: new_broker(region.folder / "kafka", start_timeout_s=START_S),
            delay_ms=25.0,
            partition_count=IDLE_PARTITIONS,
            gossip=True,
            node_config={"state": state},
        )
        try:
            console.log(f"starting {count} regions")
            await cluster.start()
            await cluster.wait_for_routes(START_S)
            await asyncio.sleep(IDLE_WARM_UP_S)
            row = await watch_idle(cluster, seconds)
        finally:
            await cluster.stop()
    console.log(row)  # the machine may not carry the next size
    return row


async def watch_idle(cluster: DemoCluster, seconds: int) -> dict[str, Any]:
    """Return the means, and whether the machine and the nodes were well enough to trust them."""
    regions = cluster.regions.values()
    nodes = [psutil.Process(region.node.pid) for region in regions]
    links = [link for pair in cluster.links.values() for link in pair]

    def spent() -> Spent:
        return Spent(
            time.monotonic(),
            sum(times.user + times.system for times in map(psutil.Process.cpu_times, nodes)),
            sum(link.forward_bytes + link.backward_bytes for link in links),
            sum(region.stored_bytes("dwcp.*") for region in regions),
        )

    before = spent()
    busy_percent = await asyncio.to_thread(psutil.cpu_percent, seconds)
    used = Spent(*map(operator.sub, spent(), before))
    node_seconds = used.wall_s * len(nodes)
    resident_bytes = sum(node.memory_info().rss for node in nodes)
    statuses = [await get_json(region.url, "/status") for region in regions]
    return {
        "regions": len(nodes),
        "cores": round(used.cpu_s / node_seconds, 3),
        "memory_mib": round(resident_bytes / len(nodes) / (1 << 20)),
        "link_bytes_per_s": round(used.link_bytes / node_seconds),
        "kafka_bytes_per_s": round(used.kafka_bytes / node_seconds),
        "healthy_nodes": sum(status["health"] == "ok" for status in statuses),
        "machine_busy_pct": busy_percent,
    }


if __name__ == "__main__":
    main()
