"""Clients on a region of three nodes and three brokers, while all of them are killed and paused.

Half of the clients use regional keys, in Kafka, the other half local ones, in PySyncObj.

Command: `python -m tests.soak.consensus.kills`, as `make consensus-kills` calls it.
"""

import asyncio
import functools
import itertools
import platform
import random
import sys
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import click

from connectors.embedded.host import LOOPBACK, free_port
from connectors.embedded.jars import KAFKA_VERSION
from dwcp.cli.output import console, emit_json, json_option
from dwcp.client.http import NodeAccess
from dwcp.client.keys import key_commands
from dwcp.client.shared import ClientError, KeyCommands, KeyValue
from dwcp.demo.cluster import DemoRegion
from dwcp.demo.node import NodeProcess
from schemas.errors import NodeError
from streams.consensus.machine import Answer, Command
from tests.harness.faults import signals
from tests.harness.faults.schedule import Fault, Strike, schedule, tally
from tests.harness.oracles.consensus_model import judge
from tests.harness.oracles.linearizability import NEVER, Operation
from tests.harness.regions import running_regions
from tests.harness.servers import on_server_loop
from tests.harness.three_brokers import ThreeBrokers
from tests.harness.waiting import pause_s

CLIENTS: Final = 4
"""Of each scope; the key-spaces are called like them."""
SCOPES: Final = ("regional", "local")
KEYS_S: Final = 5.0
"""After so long the clients go on to new keys: short histories are judged fast."""
PAUSE_S: Final = (3.0, 12.0)
HOLD_S: Final = (1.0, 8.0)


class RaftNode(NodeProcess):
    """A node that is a member of the local group, too; `rafts` collects the members' addresses."""

    failed_starts = 0

    def __init__(self, rafts: dict[str, str], name: str, folder: Path, **options: Any) -> None:
        super().__init__(name, folder, **options)
        self._rafts = rafts
        rafts[name] = f"{LOOPBACK}:{free_port()}"

    async def start(self, config: Mapping[str, Any]) -> None:
        """Start, again if it gives up: a region under fire may not let it in."""
        others = [address for name, address in self._rafts.items() if name != self.name]
        local = {"listen": self._rafts[self.name], "peers": others}
        local["password"] = {"env": "PATH"}  # any text that all nodes have
        consensus = {"scopes": {"local": "local"}, "local": local}
        while True:
            try:
                return await super().start({**config, "consensus": consensus})
            except NodeError as error:
                self.failed_starts += 1
                console.log(f"{self.name} did not start: {error}", markup=False)
                await self.stop()


def _faults(region: DemoRegion) -> list[Fault]:
    kinds = {"broker": region.broker.brokers, "node": region.nodes}
    return [
        Fault(f"{action} {kind}", [victim.name for victim in victims], HOLD_S)
        for kind, victims in kinds.items()
        for action in ("kill", "pause")
    ]


async def _strike(region: DemoRegion, strike: Strike) -> None:
    """Break something, and mend it after a while."""
    victim = next(v for v in (*region.broker.brokers, *region.nodes) if v.name == strike.victim)
    if strike.fault.startswith("pause"):
        signals.pause(victim.process.pid)
        await pause_s(strike.hold_s)
        signals.resume(victim.process.pid)
    else:
        victim.process.kill()
        await victim.process.wait()
        await pause_s(strike.hold_s)
        if victim in region.nodes:
            await region.start_node(region.nodes.index(victim))
            return
        await victim.start()
    await region.broker.settle()


class Client:
    """Does one thing after the other and notes what it was told."""

    def __init__(self, scope: str, number: int, urls: list[str], seed: int) -> None:
        self.scope = scope
        self.history: list[Operation] = []
        self.refused = 0
        self._dice = random.Random(seed * 100 + number)
        self._urls = ",".join(urls[number % len(urls) :] + urls[: number % len(urls)])
        self._seen: dict[str, int] = {}

    async def run(self, stop: asyncio.Event) -> None:
        """Go on until `stop`."""
        async with key_commands(self._urls, NodeAccess()) as keys:
            while not stop.is_set():
                period = int(time.monotonic() / KEYS_S)
                await self._act(keys, f"{self.scope}/{period}-{self._dice.choice('ab')}")

    async def _act(self, keys: KeyCommands, key: str) -> None:
        command = self._drawn(key)
        called_s, answered_s = time.monotonic(), NEVER
        answer: Answer | None = None
        try:
            found = await _ask(keys, command)
            value = None if found.value is None else str(found.value)
            answer, answered_s = Answer("", found.version, value), time.monotonic()
        except ClientError as error:
            if error.reason == "Conflict":
                answer, answered_s = Answer("Conflict", error.details["version"]), time.monotonic()
            elif error.is_outcome_unknown:
                self._seen.pop(key, None)
            elif error.reason == "Unreachable" or error.status in (429, 503):
                self.refused += 1
                return
            else:
                raise
        if answer is not None:
            self._seen[key] = answer.version
        self.history.append(Operation(called_s, answered_s, command, answer))

    def _drawn(self, key: str) -> Command:
        value, seen = str(self._dice.randint(0, 99)), self._seen.get(key, 0)
        return self._dice.choice(
            (
                Command("get", key),
                Command("get", key),
                Command("put", key, value),
                Command("put", key, value, expected=seen),
                Command("put", key, value, expected=seen),
                Command("put", key, value, expected=0, ttl_ms=1_000),
                Command("put", key, None),
                Command("add", key, "1"),
            )
        )


async def _ask(keys: KeyCommands, command: Command) -> KeyValue:
    if command.operation == "get":
        return await keys.get(command.key)
    if command.operation == "add":
        return await keys.add(command.key, 1)
    value = None if command.value is None else int(command.value)
    ttl_s = command.ttl_ms / 1_000
    return await keys.put(command.key, value, expected=command.expected, ttl_s=ttl_s)


async def run(seconds: float, seed: int, folder: Path) -> dict[str, Any]:
    """Run for some time under faults, and judge what the clients saw."""
    with running_regions(
        folder,
        ("eu",),
        make_broker=lambda region: ThreeBrokers(region.folder / "kafka"),
        node_class=functools.partial(RaftNode, {}),
        node_count=3,
        is_plain=True,
    ) as cluster:
        console.log("three brokers and three nodes are ready")
        return await _run(cluster.regions["eu"], seconds, seed)


async def _run(region: DemoRegion, seconds: float, seed: int) -> dict[str, Any]:
    stop, urls = asyncio.Event(), [node.url for node in region.nodes]
    clients = [Client(scope, n, urls, seed) for scope in SCOPES for n in range(CLIENTS)]
    running = [asyncio.create_task(client.run(stop)) for client in clients]
    strikes: list[Strike] = []
    began_s = time.monotonic()
    times_s: list[float] = []
    for strike in schedule(seed, 10_000, _faults(region), PAUSE_S):
        await pause_s(strike.after_s)
        times_s.append(time.monotonic())
        if times_s[-1] - began_s > seconds:
            break
        strikes.append(strike)
        console.log(f"{strike.fault} {strike.victim} for {strike.hold_s:.1f} s")
        await on_server_loop(_strike(region, strike))
    stop.set()
    await asyncio.gather(*running)
    console.log("judging")
    scopes: dict[str, dict[str, Any]] = {}
    for scope in SCOPES:
        ours = [client for client in clients if client.scope == scope]
        history = [one for client in ours for one in client.history]
        scopes[scope] = {
            "operations": len(history),
            "answers_lost": sum(one.answer is None for one in history),
            "unavailable": sum(client.refused for client in ours),
            "violations": await asyncio.to_thread(judge, history),
            "without_service_s": _gaps(strikes, times_s, history),
        }
    return {
        "seconds": round(times_s[-1] - began_s, 1),
        "seed": seed,
        "faults": dict(tally(strikes)),
        "failed_starts": sum(node.failed_starts for node in region.nodes),
        "violations": sum(len(one["violations"]) for one in scopes.values()),
        "scopes": scopes,
    }


def _gaps(
    strikes: list[Strike], times_s: list[float], history: list[Operation]
) -> dict[str, dict[str, float]]:
    """Return the longest time without any answer between a fault and the next, by kind."""
    answered = sorted(one.answered for one in history if one.answered < NEVER)
    gaps: dict[str, list[float]] = {}
    for strike, (began_s, end_s) in zip(strikes, itertools.pairwise(times_s), strict=True):
        inside = [began_s, *(at for at in answered if began_s < at < end_s), end_s]
        longest_s = max(b - a for a, b in itertools.pairwise(inside))
        gaps.setdefault(strike.fault, []).append(longest_s)
    return {
        fault: {"p50": round(sorted(each)[len(each) // 2], 2), "max": round(max(each), 2)}
        for fault, each in sorted(gaps.items())
    }


@click.command()
@click.option("--seconds", type=click.FloatRange(1), default=600.0, help="How long.")
@click.option("--seed", type=click.IntRange(0), default=1, help="The same seed, the same faults.")
@click.option("--folder", type=click.Path(path_type=Path), help="Keep all files here.")
@json_option
def main(*, seconds: float, seed: int, folder: Path | None, as_json: bool) -> None:
    """Kill and pause brokers and nodes, then ask whether any answer was wrong."""
    with tempfile.TemporaryDirectory(prefix="dwcp-consensus-") as scratch:
        report = asyncio.run(run(seconds, seed, (folder or Path(scratch)).resolve()))
    report["machine"] = {"python": platform.python_version(), "kafka": KAFKA_VERSION}
    for name, value in report.items():
        console.print(f"{name}: {value}", markup=False)
    if as_json:
        emit_json(report)
    sys.exit(1 if report["violations"] else 0)


if __name__ == "__main__":
    main()
