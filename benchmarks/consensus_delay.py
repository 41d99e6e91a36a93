"""What does linearizability cost, beside a plain produce to the same Kafka?

    python -m benchmarks.consensus_delay [--seconds S] [--locks] [--json]

Three real brokers on this machine, topics with three copies, acks=all. One after the other, in
turns: a plain produce of the same bytes, a put and a read behind a barrier, both through a group's
leader and its log. Then the same with 100 puts at a time, which share entries, and what an idle
group writes. No HTTP, no link.

With --locks, a contended lock beside etcd instead: see `benchmarks.lock_handoffs`.
"""

import argparse
import asyncio
import json
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Final

from rich.console import Console
from rich.table import Table

from benchmarks.lock_handoffs import measure_locks
from benchmarks.machine import machine
from connectors.embedded.jars import KAFKA_VERSION
from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord, TopicSpec
from streams.consensus.agent import GroupAgent
from streams.consensus.io.topic import TopicLog
from streams.consensus.machine import Command
from streams.topics import LOG, log_specs
from tests.harness.three_brokers import ThreeBrokers
from tests.harness.waiting import until

PLAIN: Final = "plain"
VALUE: Final = '"' + "v" * 98 + '"'
AT_ONCE: Final = 100
IDLE_S: Final = 5.0
ANSWER_S: Final = 30.0

console = Console(stderr=True)


async def measure(seconds: float) -> dict[str, Any]:
    """Measure on a new cluster."""
    with tempfile.TemporaryDirectory(prefix="dwcp-delay-") as folder:
        kafka = ThreeBrokers(Path(folder))
        log = KafkaLog({"bootstrap_servers": kafka.bootstrap})
        agent = GroupAgent("bench", TopicLog(log, 0), "bench", "")
        running: asyncio.Task[None] | None = None
        try:
            await kafka.start()
            await log.create_topics([TopicSpec(PLAIN, 1, 3), *log_specs(1, 3)])
            running = asyncio.create_task(agent.run())
            await until(lambda: agent.is_leader, ANSWER_S, "a leader")
            return await _measure(log, agent, seconds)
        finally:
            if running is not None:
                running.cancel()
                await asyncio.wait([running])
            await log.close()
            await kafka.stop()


async def _measure(log: KafkaLog, agent: GroupAgent, seconds: float) -> dict[str, Any]:
    put = Command("put", "key", VALUE)
    acts: dict[str, Callable[[], Awaitable[Any]]] = {
        "plain produce": lambda: log.append(PLAIN, 0, [NewRecord(None, VALUE.encode())]),
        "put": lambda: agent.ask(put, ANSWER_S),
        "read": lambda: agent.ask(Command("get", "key"), ANSWER_S),
    }
    times_ms: dict[str, list[float]] = {name: [] for name in acts}
    for act in acts.values():  # the first of each makes connections
        await act()
    end_s = time.monotonic() + seconds
    while time.monotonic() < end_s:
        for name, act in acts.items():
            began_s = time.perf_counter()
            await act()
            times_ms[name].append((time.perf_counter() - began_s) * 1_000)
    began_s, puts = time.perf_counter(), 0
    while time.perf_counter() - began_s < seconds / 3:
        await asyncio.gather(*(agent.ask(put, ANSWER_S) for _ in range(AT_ONCE)))
        puts += AT_ONCE
    puts_per_s = puts / (time.perf_counter() - began_s)
    return {
        "rows": [{"name": name, **_delays(each)} for name, each in times_ms.items()],
        "puts_per_s": round(puts_per_s),
        "idle_bytes_per_s": await _idle_bytes_per_s(log),
        "machine": machine("aiokafka", kafka=KAFKA_VERSION),
    }


async def _idle_bytes_per_s(log: KafkaLog) -> int:
    start = (await log.end_offsets(LOG))[0]
    began_s = time.monotonic()
    await asyncio.sleep(IDLE_S)
    found = await log.read(LOG, 0, start, (await log.end_offsets(LOG))[0])
    return round(sum(r.size_bytes for r in found.records) / (time.monotonic() - began_s))


def _delays(times_ms: list[float]) -> dict[str, float]:
    ordered = sorted(times_ms)
    return {
        "count": len(ordered),
        "p50_ms": round(ordered[len(ordered) // 2], 2),
        "p99_ms": round(ordered[len(ordered) * 99 // 100], 2),
    }


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--seconds", type=float, default=30.0)
    parser.add_argument("--locks", action="store_true")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    report = (_report_locks if options.locks else _report_delays)(options.seconds)
    if options.json:
        sys.stdout.write(json.dumps(report) + "\n")


def _report_locks(seconds: float) -> dict[str, Any]:
    with tempfile.TemporaryDirectory(prefix="dwcp-locks-") as folder:
        rows = asyncio.run(measure_locks(Path(folder), seconds))
    table = Table(*rows[0], box=None)
    for row in rows:
        table.add_row(*map(str, row.values()))
    console.print(table)
    for ours, etcd in zip(rows[::2], rows[1::2], strict=True):
        ratio = ours["p50_ms"] / etcd["p50_ms"]
        console.print(f"{ours['waiters']} waiters: {ratio:.1f} times etcd's handoff")
    return {"locks": rows, "machine": machine("aiokafka", kafka=KAFKA_VERSION)}


def _report_delays(seconds: float) -> dict[str, Any]:
    report = asyncio.run(measure(seconds))
    table = Table("", "count", "p50 ms", "p99 ms", box=None)
    for row in report["rows"]:
        table.add_row(*map(str, row.values()))
    console.print(table)
    console.print(f"{report['puts_per_s']:,} puts/s, {AT_ONCE} at a time")
    console.print(f"{report['idle_bytes_per_s']} bytes/s of an idle group, in its log")
    return report


if __name__ == "__main__":
    main()
