"""Every target of the first DWCP: its definition, what is measured now, and met or missed.

    make targets ARGS="--data ../shared/data --json"

Nodes run with TLS, a real Kafka each, and default settings unless a row names others. A simple
rival stands beside each figure that has one. The emulated WAN needs root and a C compiler;
forecasts and placement need the test data. What cannot be measured here says why. If a measurement
fails, the exit code is 1.
"""

import argparse
import asyncio
import contextlib
import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

import zstandard
from rich.console import Console

from benchmarks.forecast import narrow_link
from benchmarks.machine import machine
from benchmarks.state_rates.fleet import BATCH_CHANGES
from benchmarks.state_rates.steady import FLEET, steady_fleet
from benchmarks.wan.backlog import REPEATS, state_beside_backlog
from benchmarks.wan.emulator import EmulatedWan, LinkShape, why_missing
from benchmarks.wan.regions import latency_counts, median_and_p99_ms, wan_regions
from benchmarks.wan.transfers import Rates, fill_topic, mirror_topic, plain_tcp
from connectors.kafka.log import KafkaLog
from connectors.records import records_until
from dwcp.client.http import get_json, get_text, post_json
from dwcp.config.mirror import MirrorConfig
from dwcp.demo.cluster import ClusterSettings, DemoCluster
from schemas.errors import NodeError
from streams import topics

REGIONS: Final = ("east", "west", "south")
CHANGES_PER_S: Final = 200.0
OVERHEAD_MAX: Final = 15
CONSENSUS_OVERHEAD_MAX: Final = 5
WARM_UP_S: Final = 15
CUT_S: Final = 10
RECOVERY_S_MAX: Final = 120
UNSENT: Final = "units still waited to be sent: use a quieter machine"
LOSS: Final = 0.001
PATHS: Final = {
    "near": LinkShape(100, 100, LOSS),
    "far": LinkShape(100, 500, LOSS),
    "fast": LinkShape(500, 100, LOSS),
}
# See `overheads`; the defaults first.
WAITS_MS: Final = ((25, 1_000, 35), (25, 1_000, 250), (1_000, 1_000, 35), (2_000, 5_000, 35))

Json = dict[str, Any]


class Target(NamedTuple):
    """One target; `value` is None where it was not measured, and `note` says why.

    Attributes:
        least: What the value has to reach; `most` what it must not exceed.
        rival: The simple alternative; `rival_value` is its figure by the same definition.
        has_failed: Its measurement has crashed.
        by_rate: An overhead by changes a second; `holds_from_per_s` is the first that meets it.
    """

    name: str
    definition: str
    value: float | None
    unit: str = "%"
    least: float | None = None
    most: float | None = None
    note: str = ""
    rival: str = ""
    rival_value: float | None = None
    by_rate: dict[int, float] | None = None
    holds_from_per_s: int | None = None
    has_failed: bool = False

    def at_rates(self, by_rate: dict[int, float]) -> "Target":
        """Return it with its values at rising rates."""
        met = (r for r, value in by_rate.items() if self._replace(value=value).verdict == "met")
        return self._replace(by_rate=by_rate, holds_from_per_s=next(met, None))

    def noting(self, result: Json) -> "Target":
        """Return it with the reason why a result of `_run` has no figures, if it has none."""
        return self._replace(note=result.get("note", ""), has_failed="has_failed" in result)

    def beside(self, rival: str, value: float | None) -> "Target":
        """Return it with a rival's figure."""
        return self._replace(rival=rival, rival_value=value)

    def __str__(self) -> str:
        bounds = (("≥", self.least), ("≤", self.most))
        wanted = " and ".join(f"{sign} {bound:g}" for sign, bound in bounds if bound is not None)
        measured = self.note if self.value is None else f"{self.value:.4g} {self.unit}"
        text = f"{self.verdict:13}{self.name}: {measured}, wanted {wanted} {self.unit}"
        if self.by_rate:
            values = ", ".join(f"{value:.3g} at {rate:,}" for rate, value in self.by_rate.items())
            rate = self.holds_from_per_s
            holds = f"from {rate:,} changes a second" if rate else "at no rate that was kept up"
            text += f"; holds {holds} ({values})"
        if self.rival_value is None:
            return text
        verdict = self._replace(value=self.rival_value).verdict
        return f"{text}; {self.rival}: {self.rival_value:.4g} {self.unit} ({verdict})"

    @property
    def verdict(self) -> str:
        """Return whether it is met."""
        if self.value is None:
            return "failed" if self.has_failed else "not measured"
        is_low = self.least is not None and self.value < self.least
        is_high = self.most is not None and self.value > self.most
        return "missed" if is_low or is_high else "met"


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--data", type=Path, default=Path("../shared/data"))
    parts: dict[str, Callable[[], Iterable[Target]]] = {
        "links": lambda: links(options.seconds),
        "streams": lambda: streams(options.seconds),
        "cpu": lambda: cpu(options.seconds),
        "regions": lambda: asyncio.run(regions(options.seconds)),
        "memory": lambda: memory(options.seconds),
        "reconnect": reconnect,
        "stall": stall,
        "keys": keys,
        "overheads": lambda: overheads(options.seconds, options.waits_ms or WAITS_MS),
        "baselines": lambda: baselines(options.data),
        "models": lambda: models(options.data),
        "elsewhere": elsewhere,
    }
    parser.add_argument("--seconds", type=int, default=20, help="of each measurement")
    parser.add_argument("--only", action="append", choices=parts, help="may be repeated")
    parser.add_argument(
        "--waits-ms",
        type=int,
        nargs=3,
        action="append",
        metavar=("FLUSH", "HEARTBEAT", "ROUND"),
        help="link.flush_ms, link.heartbeat_ms and state.round_ms for `overheads`; may be repeated",
    )
    parser.add_argument("--json", action="store_true")
    options: argparse.Namespace = parser.parse_args()
    console, targets = Console(stderr=True, width=190, highlight=False), []
    for one in (target for part in options.only or parts for target in parts[part]()):
        targets.append(one)
        console.print(str(one), markup=False)
        console.print(f"{'':13}{one.definition}", style="dim")
    if options.json:
        rows = [one._asdict() | {"verdict": one.verdict} for one in targets]
        sys.stdout.write(json.dumps({"machine": machine(), "targets": rows}) + "\n")
    if any(target.has_failed for target in targets):
        sys.exit(1)


class PathRates(NamedTuple):
    """The transfers over one path. `known` follows a restart of the source's node."""

    first: Rates
    known: Rates | None
    plain_tcp: Rates


def _transfer(shape: LinkShape, seconds: int, *, restarts: bool) -> PathRates:
    def mirrored(topic: str) -> Rates:
        count = fill_topic(source, topic, shape.rate_mbit_s * 125_000 * seconds)
        return mirror_topic(wan, target, topic, count)

    with EmulatedWan(shape) as wan:
        with wan_regions(wan) as (source, target):
            first, known = mirrored("bulk"), None
            if restarts:
                source.submit(source.restart_node(target, {})).result()
                source.wait_for_link(samples=3)
                known = mirrored("known")
        return PathRates(first, known, plain_tcp(wan, seconds))


def links(seconds: int) -> Iterator[Target]:
    """Mirror a full topic over each emulated path, slow start included, beside plain TCP."""
    note = why_missing() or ""
    rates = {
        path: _transfer(shape, seconds, restarts=path != "near")
        for path, shape in (() if note else PATHS.items())
    }

    def measured(target: Target, path: str, figure: Callable[[Rates], float]) -> Iterator[Target]:
        if note:
            yield target._replace(note=note)
            return
        first, known, plain = rates[path]
        target = target.beside("one TCP connection, no Kafka", figure(plain))
        yield target._replace(value=figure(first))
        if known is not None:
            text = "the same on new connections, after a restart of the source's node"
            name = f"{target.name} on a known path"
            yield target._replace(name=name, definition=text, value=figure(known))

    # On a line of 100 Mbit/s, a rate in Mbit/s is a percentage.
    text = "record bytes committed at the target ÷ line rate; 100 Mbit/s, 100 ms, 0.1 % loss"
    yield from measured(Target("WAN efficiency", text, None, least=85), "near", lambda r: r.payload)
    text = "IP bytes on the line ÷ line rate, in the same transfer"
    target = Target("utilisation", text, None, least=70, most=85)
    yield from measured(target, "near", lambda r: r.line)
    target = Target("latency tolerance", "WAN efficiency at 500 ms", None, least=85)
    yield from measured(target, "far", lambda r: r.payload)
    text = "record bytes committed at the target; 500 Mbit/s, 100 ms, 0.1 % loss"
    yield from measured(
        Target("throughput", text, None, "MB/s", 50), "fast", lambda r: r.payload / 8
    )


def streams(seconds: int) -> Iterator[Target]:
    """Compare the latency of state changes under the default stream count and under one stream."""
    text = (
        "lower median latency of changes than with one stream, beside the WAN efficiency transfer"
    )
    gain = Target("gain of streams", text, None, least=30, note=why_missing() or "")
    if gain.note:
        yield gain
        return
    ours, single = state_beside_backlog(PATHS["near"], seconds, CHANGES_PER_S, WARM_UP_S)
    text = f"{text}, median of {REPEATS}: {ours}; one stream {single}"
    yield gain._replace(definition=text, value=100 * (1 - ours.latency_ms / single.latency_ms))


def cpu(seconds: int) -> Iterator[Target]:
    """Measure encoding on a wide link, then on a narrow one."""
    load = f"{narrow_link.CHANGES_PER_S} changes a second over {narrow_link.KBIT_S} kbit/s"
    text = f"of a core, to encode and decode {load}"
    if note := why_missing():
        yield Target("CPU", text, None, most=5, note=note)
        return
    with EmulatedWan(LinkShape(100, narrow_link.RTT_MS)) as wan, wan_regions(wan) as pair:
        wide = narrow_link.watch(*pair, WARM_UP_S + seconds)
        wan.change(rate_mbit_s=narrow_link.KBIT_S / 1_000, queue_bytes=None)
        narrow = narrow_link.watch(*pair, 2 * (WARM_UP_S + seconds))
    target = Target("CPU", f"{text}, as {narrow['mode']}", narrow["cpu_percent"], most=5)
    yield target.beside(f"{wide['mode']} on a wide link", wide["cpu_percent"])


async def regions(seconds: int) -> list[Target]:
    """Run three regions under a steady load, raise it, and then cut one of them off."""

    async def overhead() -> float | None:
        before = await _look(cluster)
        await asyncio.sleep(seconds / 2)
        return _overhead(before, await _look(cluster))

    async with _running(REGIONS, {}) as cluster:
        log = KafkaLog({"bootstrap_servers": cluster.bootstraps[REGIONS[0]]})
        async with log, steady_fleet(cluster) as fleet:
            async with fleet.writing(CHANGES_PER_S):
                await asyncio.sleep(WARM_UP_S)
                start_offsets = await log.end_offsets(topics.STATE)
                before = await _look(cluster)
                await asyncio.sleep(seconds)
                after = await _look(cluster)
            targets = [*under_load(before, after, await _zstd_ratios(log, start_offsets))]
            for index, target in enumerate(targets):
                if target.name == "communication overhead" and target.value is not None:
                    first = (CHANGES_PER_S, target.value)
                    by_rate = await fleet.raise_rate(*first, OVERHEAD_MAX, overhead)
                    targets[index] = target.at_rates(by_rate)
            await fleet.catch_up()
        return [*targets, *await cut_off(cluster)]


@contextlib.asynccontextmanager
async def _running(names: Sequence[str], node_config: Json) -> AsyncIterator[DemoCluster]:
    with tempfile.TemporaryDirectory(prefix="dwcp-targets-") as folder:
        cluster = DemoCluster(ClusterSettings(names, Path(folder), node_config=node_config))
        try:
            await cluster.start()
            yield cluster
        finally:
            await cluster.stop()


class ZstdRatios(NamedTuple):
    """What zstd makes of the same records. At this rate, a producer's batch has only one."""

    alone: float
    in_batches: float


async def _zstd_ratios(log: KafkaLog, start_offsets: dict[int, int]) -> ZstdRatios:
    span = start_offsets, await log.end_offsets(topics.STATE)
    values = [record.value or b"" async for _, record in records_until(log, topics.STATE, *span)]
    batches = [
        b"".join(values[n : n + BATCH_CHANGES]) for n in range(0, len(values), BATCH_CHANGES)
    ]

    def ratio(pieces: list[bytes]) -> float:
        return sum(map(len, pieces)) / sum(len(zstandard.compress(piece)) for piece in pieces)

    return ZstdRatios(ratio(values), ratio(batches))


def _overhead(before: Json, after: Json) -> float | None:
    encoded, wire = (after[name] - before[name] for name in ("encoded_bytes", "wire_bytes"))
    return 100 * (1 - encoded / wire) if wire >= encoded else None


def under_load(before: Json, after: Json, zstd: ZstdRatios) -> Iterator[Target]:
    """Compare the counters of two moments."""
    raw, encoded, wire = (
        after[n] - before[n] for n in ("raw_bytes", "encoded_bytes", "wire_bytes")
    )
    load = f"{CHANGES_PER_S:g} changes a second of {FLEET:,} known VMs in 3 regions"
    text = f"bytes before ÷ after encoding; {load}, in each of which three numbers change"
    yield Target("compression", text, raw / encoded, "x", 10).beside("zstd per record", zstd.alone)
    fewer = "fewer TCP bytes, with TLS, heartbeats and acknowledgements, than zstd"
    yield Target("savings", f"{fewer} per record", 100 * (1 - wire * zstd.alone / raw), least=40)
    text = f"{fewer} in batches of {BATCH_CHANGES}, which reaches {zstd.in_batches:.1f} x"
    saved = 100 * (1 - wire * zstd.in_batches / raw)
    yield Target("savings against batches", text, saved, least=40)
    text = "of those TCP bytes, what is not encoded state"
    yield Target(
        "communication overhead", text, _overhead(before, after), most=OVERHEAD_MAX, note=UNSENT
    )
    text = "from write to visible elsewhere, p99; twice a staleness of 5 s"
    _, p99_ms = median_and_p99_ms(before["visible"], after["visible"])
    yield Target(
        "convergence", text, p99_ms / 1_000 or None, "s", most=10, note="no change arrived"
    )


async def cut_off(cluster: DemoCluster) -> list[Target]:
    """Write in a region that is cut off, heal it, and wait until all have the write."""
    url, body = cluster.urls["south"], {"entity": "cut", "type": "vm", "document": {"n": 1}}
    cluster.cut("south")
    took_s = []
    for _ in range(CUT_S):
        began_s = time.monotonic()
        await post_json(url, "/state", body)
        took_s.append(time.monotonic() - began_s)
        await asyncio.sleep(1)
    cluster.heal("south")
    began_s = time.monotonic()
    while time.monotonic() - began_s < RECOVERY_S_MAX:
        with contextlib.suppress(NodeError):  # not yet
            await get_json(url, "/federation/sync/cut?wait_s=10")
            break
    healed_s = time.monotonic() - began_s
    text = "slowest write in a region that is cut off"
    text_healed = "from the end of a cut until all regions have what was written meanwhile"
    return [
        Target("available in a partition", text, max(took_s), "s", most=5),
        Target("recovery", text_healed, healed_s, "s", most=30),
    ]


def memory(seconds: int) -> Iterator[Target]:
    """Compare nodes that have one peer with nodes that have two, under the same load."""
    one_mib, two_mib = (asyncio.run(_node_mib(names, seconds)) for names in (REGIONS[:2], REGIONS))
    text = "resident memory that the link with a second peer adds to a node, mean of all nodes; "
    text += f"every link has carried {FLEET:,} VMs; the whole node has {one_mib:.0f} MiB with one"
    target = Target("memory a connection", text, two_mib - one_mib, "MiB", most=100)
    yield target.beside("the whole node with both", two_mib)


async def _node_mib(names: Sequence[str], seconds: int) -> float:
    async with (
        _running(names, {}) as cluster,
        steady_fleet(cluster) as fleet,
        fleet.writing(CHANGES_PER_S),
    ):
        await asyncio.sleep(WARM_UP_S + seconds)
        return statistics.mean([await _resident_mib(url) for url in cluster.urls.values()])


async def _resident_mib(url: str) -> float:
    lines = (await get_text(url, "/metrics")).splitlines()
    resident = next(line for line in lines if line.startswith("process_resident_memory_bytes"))
    return float(resident.split()[1]) / 2**20


def reconnect() -> Iterator[Target]:
    """Break a link under traffic, three times."""
    sizes = _run("benchmarks.reconnect")
    text = f"more encoded bytes for a change of {FLEET:,} known VMs than before the link broke"
    growth = None
    if "after" in sizes:
        text += f": {sizes['after']:.1f} against {sizes['before']:.1f}"
        growth = 100 * (sizes["after"] / sizes["before"] - 1)
    yield Target("bytes after a reconnect", text, growth, most=20).noting(sizes)


def stall() -> Iterator[Target]:
    """Write through a proxy that has lost the link's data streams."""
    result = _run("benchmarks.lost_stream")
    text = "from a write until the peer has it, after a proxy began to acknowledge and drop the "
    text += "bytes of all data streams; 50 ms, median of 3, the slower of 20 bytes and 100 kB"
    target = Target("stall after a lost stream", text, result.get("stall_s"), "s", most=5)
    yield target.noting(result)


def keys() -> Iterator[Target]:
    """Copy the log of linearizable keys beside a steady load."""
    until = f"--until-percent={CONSENSUS_OVERHEAD_MAX}"
    found = _run("benchmarks.control_bytes", "--seconds", "15", until)
    sent = found.get("sent_bytes")
    value = found["overhead_percent"] if sent else None
    text = "of a link's TCP bytes: the log of keys, heartbeats, acknowledgements and framing; "
    text += f"20 writes a second, and 200 changes of {FLEET:,} VMs in 2 regions"
    target = Target("consensus overhead", text, value, most=CONSENSUS_OVERHEAD_MAX)
    by_rate = {int(rate): percent for rate, percent in found.get("by_rate", {}).items()}
    yield target.noting(found).at_rates(by_rate)


def overheads(seconds: int, waits_ms: Iterable[tuple[int, int, int]]) -> Iterator[Target]:
    """Measure both overheads and the delay, with each flush, heartbeat and round time."""

    def delay(median_ms: float, p99_ms: float) -> str:
        return f"a change is visible at the peer after {median_ms:.0f} ms, p99 {p99_ms:.0f} ms"

    for flush_ms, heartbeat_ms, round_ms in waits_ms:
        link = {"flush_ms": flush_ms, "heartbeat_ms": heartbeat_ms, "silence_ms": 5 * heartbeat_ms}
        config = {"link": link, "state": {"round_ms": round_ms}}
        before, after = asyncio.run(_steady_counters(config, seconds))
        text = delay(*median_and_p99_ms(before["visible"], after["visible"]))
        name = "communication overhead with " + ", ".join(f"link.{k} {v}" for k, v in link.items())
        name += f", state.round_ms {round_ms}"
        yield Target(name, text, _overhead(before, after), most=OVERHEAD_MAX, note=UNSENT)

        # The log of keys is a mirrored topic.
        config["mirror"] = {"flush_ms": max(flush_ms, MirrorConfig().flush_ms)}
        words = f"--seconds={seconds}", "--until-percent=100", f"--config={json.dumps(config)}"
        result = _run("benchmarks.control_bytes", *words)
        name = f"consensus overhead with those and mirror.flush_ms {config['mirror']['flush_ms']}"
        text = delay(*result["visible_ms"]) if "visible_ms" in result else ""
        target = Target(name, text, result.get("overhead_percent"), most=CONSENSUS_OVERHEAD_MAX)
        yield target.noting(result)


async def _steady_counters(node_config: Json, seconds: int) -> tuple[Json, Json]:
    async with (
        _running(REGIONS, node_config) as cluster,
        steady_fleet(cluster) as fleet,
        fleet.writing(CHANGES_PER_S),
    ):
        await asyncio.sleep(WARM_UP_S)
        before = await _look(cluster)
        await asyncio.sleep(seconds)
        return before, await _look(cluster)


def baselines(data: Path) -> Iterator[Target]:
    """Compare the bytes of state with automatic baselines and without."""
    no_data: Json = {} if data.is_dir() else {"note": f"{data} is missing: name it with --data"}
    result = no_data or _run("benchmarks.hde.baselines", "--data", str(data))
    rows = result.get("rows", ())
    text = "more bytes than without, their transfer included: the worst data set, link and moment"
    if rows:
        text += f"; the best ends at {min(row['extra_percent'] for row in rows):+.1f} %"
    worst = max((row["peak_percent"] for row in rows), default=None)
    yield Target("automatic baselines", text, worst, most=1).noting(result)


def models(data: Path) -> Iterator[Target]:
    """Test forecasts and placement on recorded data."""
    traces = data / "cloud-interregion-iperf" / "traces.csv.gz"
    no_data: Json = {} if data.is_dir() else {"note": f"{data} is missing: name it with --data"}
    no_wan: Json = {"note": why_missing()} if why_missing() else {}
    words = "--input", str(traces), "--load", "light"
    found = no_data or no_wan or _run("benchmarks.forecast.live", *words)
    scores = {
        name: 100 * row[name]
        for row in found.get("rows", ())
        for name in ("forecast", "last_value", "coverage")
        if row["link"] == "all"
    }
    text = "1 - mean error ÷ mean capacity, 30 s ahead: a node on lightly loaded recorded links"
    target = Target("prediction", text, scores.get("forecast"), least=70).noting(found)
    yield target.beside("last value", scores.get("last_value"))
    text = "outcomes inside the 80 % interval of those forecasts"
    yield Target("prediction interval", text, scores.get("coverage"), least=70, most=90).noting(
        found
    )
    found = no_data or _run("benchmarks.placement", "--only", "workflows", "--data", str(data))
    rows = {r["placed_by"]: r for r in found.get("summary", ()) if r["regions"] == len(REGIONS)}

    def placed(name: str, text: str, least: float, share: Callable[[Json], float]) -> Target:
        ours, rival = (100 * share(rows[by]) if by in rows else None for by in ("dwcp", "blocks"))
        target = Target(name, text, ours, least=least).noting(found)
        return target.beside("equal blocks", rival)

    text = "fewer bytes between 3 regions than by round-robin, executed workflows"
    yield placed("cross-WAN traffic", text, 40, lambda row: 1 - row["of_round_robin"])
    text = "workflows whose busiest region has at most 5 % above its share"
    yield placed("load imbalance", text, 100, lambda row: row["lif_5"] / row["workflows"])
    text = "workflows whose transfers between regions take at most 10 % of the time of their work"
    yield placed("communication to computation", text, 100, lambda r: r["ccr_10"] / r["workflows"])


def elsewhere() -> Iterator[Target]:
    """Name what is not measured here, and why."""
    yield Target("scale", "nodes in 3 regions", None, "nodes", 100, note="needs more machines")
    text = "kinds of places: emulated links, several clouds, clouds and own machines"
    yield Target("environments", text, None, "", 2, note="this machine has the first one only")
    text = "lines of the product that the tests run"
    yield Target("test coverage", text, None, least=80, note="`coverage run -m pytest` tells")
    yield Target("security audit", "by others", None, "", 1, note="nobody was asked")


async def _look(cluster: DemoCluster) -> Json:
    """Return the counters of one region's node."""
    url = cluster.urls[REGIONS[0]]
    status = await get_json(url, "/status")
    names = ("raw_bytes", "encoded_bytes")
    return {
        **{name: sum(link[name] for link in status["links_out"]) for name in names},
        "wire_bytes": sum(
            link.forward_bytes + link.backward_bytes
            for peer in REGIONS[1:]
            for link in cluster.links[REGIONS[0], peer]
        ),
        "visible": latency_counts(status),
    }


def _run(module: str, *words: str) -> Json:
    """Run a measurement and return its JSON; `note` says why there is none."""
    Console(stderr=True).print(f"{module} {' '.join(words)} ...", style="dim")
    command = [sys.executable, "-m", module, *words, "--json"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    lines = done.stdout.splitlines()
    found: Json = json.loads(lines[-1]) if lines else {}
    if done.returncode or "error" in found:
        last = (done.stderr.strip().splitlines() or ["no answer"])[-1]
        return {"note": found.get("error", {}).get("message", last)[:80], "has_failed": True}
    return found


if __name__ == "__main__":
    main()
