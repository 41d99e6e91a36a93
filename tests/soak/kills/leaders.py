"""Command: `python -m tests.soak.kills.leaders`, as `make kills-leaders` calls it.

The mirror alone, on a cluster of three brokers whose leaders move and die.
"""

import asyncio
import logging
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import Any, Final

import click
from confluent_kafka import KafkaException

from connectors.embedded.process import GuardedProcess
from dwcp.cli.output import console, emit_json, json_option
from tests.harness.faults.schedule import Fault, Strike, schedule
from tests.harness.faults.signals import pause, resume
from tests.harness.oracles.mirror import judge_copies, seen_again
from tests.harness.oracles.state_history import KINDS, Verdict
from tests.harness.three_brokers import START_S, ThreeBrokers
from tests.harness.waiting import pause_s
from tests.soak.kills import strangers

BROKERS: Final = ("0", "1", "2")
FAULTS: Final = (
    Fault("kill copier", ("",), weight=4),
    # Another one begins meanwhile; the first wakes up and thinks that nothing has happened.
    Fault("pause copier", ("",), (3.0, 12.0), weight=2),
    Fault("kill broker", BROKERS, (0.0, 3.0), weight=3),
    Fault("broker outage", BROKERS, (12.0, 25.0), weight=2),  # beyond the transaction timeout
    Fault("pause broker", BROKERS, (2.0, 12.0), weight=2),
)
PREFIX: Final = "east."
SETTLE_S: Final = 180.0


class Copying:
    """A cluster and whoever copies in it.

    Args:
        folder: Where files are kept.
    """

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.cluster = ThreeBrokers(folder)
        self._log = (folder / "copier.log").open("ab")
        self._copier: GuardedProcess | None = None
        self._seen = 0
        self._writers: list[strangers.Writer] = []

    async def begin(self, rate_per_s: float, seed: int) -> None:
        """Create the topics, write to them, and copy them."""
        await asyncio.to_thread(strangers.create, self.cluster.bootstrap, len(BROKERS))
        await self.start_copier()
        for number, topic in enumerate(strangers.TOPICS):
            writer = strangers.Writer(topic, self.cluster.bootstrap, rate_per_s, seed * 10 + number)
            writer.start()
            self._writers.append(writer)

    async def stop_writers(self) -> None:
        """Write no more, and wait until all is stored."""
        for writer in self._writers:
            writer.stop()
        for writer in self._writers:
            await asyncio.to_thread(writer.join)

    async def kill_copier(self) -> None:
        """Kill the copier and start another one."""
        assert self._copier is not None, "start it first"
        self._copier.kill()
        await self._copier.wait()
        await self.start_copier()

    async def start_copier(self) -> None:
        """Start one; whoever copied before is shut out by it."""
        command = [sys.executable, "-m", "tests.soak.kills.copier", self.cluster.bootstrap]
        self._copier = await GuardedProcess.start(command, stdout=self._log, stderr=self._log)

    async def strike(self, strike: Strike) -> None:
        """Carry out a fault and repair what it broke."""
        copier = self._copier
        assert copier is not None, "start it first"
        if strike.fault == "kill copier":
            await self.kill_copier()
        elif strike.fault == "pause copier":
            pause(copier.pid)
            await self.start_copier()
            await pause_s(strike.hold_s)
            resume(copier.pid)
            await pause_s(strike.hold_s)
            await copier.stop()
        else:
            broker = self.cluster.brokers[int(strike.victim)]
            assert broker.process is not None, "it runs"
            if strike.fault == "pause broker":
                pause(broker.process.pid)
                await pause_s(strike.hold_s)
                resume(broker.process.pid)
            else:
                broker.process.kill()
                await broker.process.wait()
                await pause_s(strike.hold_s)
                await broker.start()
            await self.cluster.wait_for_all()

    async def until_more_is_copied(self) -> int:
        """Wait until records are being copied, and return how many readers see by now."""
        before = max(self._seen, await self._copied())
        async with asyncio.timeout(START_S):
            while self._seen <= before:
                await pause_s(0.5)
                self._seen = max(self._seen, await self._copied())
        return self._seen

    async def _copied(self) -> int:
        return await asyncio.to_thread(strangers.count_copied, self.cluster.bootstrap, PREFIX)

    async def stop(self) -> None:
        """Stop everything."""
        if self._copier is not None:
            await self._copier.stop()
        await self.cluster.stop()
        self._log.close()


async def run(kills: int, seed: int, rate_per_s: float, folder: Path) -> dict[str, Any]:
    """Let faults fall while topics are written and copied, then compare them."""
    copying = Copying(folder)
    try:
        await copying.cluster.start()
        bootstrap = copying.cluster.bootstrap
        await copying.begin(rate_per_s, seed)
        strikes = list(schedule(seed, kills, FAULTS, (0.2, 3.0)))
        copied_under_fire = 0
        for strike in strikes:
            # A fault that falls while nothing is copied shows nothing.
            copied_under_fire = await copying.until_more_is_copied()
            await pause_s(strike.after_s)
            began_s = time.monotonic()
            await copying.strike(strike)
            took_s = time.monotonic() - began_s
            console.log(
                f"{strike.number + 1} {strike.fault} {strike.victim}: {took_s:.1f} s, "
                f"{copied_under_fire:,} copied before"
            )
        await copying.stop_writers()
        verdict = await settle(bootstrap)
        copies = strangers.read(bootstrap, PREFIX)
        everything = strangers.read(bootstrap, PREFIX, "read_uncommitted")
    finally:
        await copying.stop()
    return {
        "kills": kills,
        "seed": seed,
        "faults": dict(Counter(strike.fault for strike in strikes)),
        "records": sum(map(len, copies.values())),
        "copied_before_last_fault": copied_under_fire,
        "seen_again_uncommitted": seen_again(everything),
        **verdict.to_json(),
    }


async def settle(bootstrap: str) -> Verdict:
    """Compare until all is well, or the time is over."""
    deadline_s = time.monotonic() + SETTLE_S
    while True:
        verdict = Verdict()
        try:
            sources = await asyncio.to_thread(strangers.read, bootstrap)
            copies = await asyncio.to_thread(strangers.read, bootstrap, PREFIX)
            judge_copies(verdict, "west", sources, copies, strangers.COMPACTED)
        except KafkaException as error:
            verdict.note("lost", f"cannot be read: {error}")
        if verdict.is_good or time.monotonic() > deadline_s:
            return verdict
        console.log(
            "not yet: " + ", ".join(f"{k} {n}" for k in KINDS if (n := getattr(verdict, k)))
        )
        await pause_s(2.0)


@click.command()
@click.option("--kills", type=click.IntRange(0), default=20, help="How many faults.")
@click.option("--seed", type=click.IntRange(0), default=1, help="The same seed, the same faults.")
@click.option("--rate", type=float, default=50.0, help="Records a second for each topic.")
@click.option("--folder", type=click.Path(path_type=Path), help="Keep all files here.")
@json_option
def main(*, kills: int, seed: int, rate: float, folder: Path | None, as_json: bool) -> None:
    """Kill the mirror and the leaders of its topics, then compare the copies with their sources."""
    logging.getLogger("aiokafka").setLevel(logging.CRITICAL)  # each try to reach a dead broker
    with tempfile.TemporaryDirectory(prefix="dwcp-leaders-") as scratch:
        report = asyncio.run(run(kills, seed, rate, (folder or Path(scratch)).resolve()))
    finish(report, as_json=as_json)


def finish(report: dict[str, Any], *, as_json: bool) -> None:
    """Print a report and exit, with 1 if a copy is wrong."""
    for name, value in report.items():
        console.print(f"{name}: {value}", markup=False)
    if as_json:
        emit_json(report)
    sys.exit(1 if report["examples"] else 0)


if __name__ == "__main__":
    main()
