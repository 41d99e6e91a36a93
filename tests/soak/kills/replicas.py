"""Command: `python -m tests.soak.kills.replicas`, as `make kills-replicas` calls it.

One of three brokers dies and stays away. One copy cannot do without it. How long do the others
wait, which share its transactions?
"""

import asyncio
import logging
import tempfile
import time
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

import click
from confluent_kafka import OFFSET_END, TopicPartition

from connectors.kafka.log import KafkaLog
from connectors.log import TopicSpec
from dwcp.cli.output import json_option
from tests.harness.stock import StockKafka
from tests.soak.kills import strangers
from tests.soak.kills.leaders import PREFIX, Copying, finish, settle

WEAK: Final = strangers.TRANSACTIONAL
WATCHED: Final = strangers.COMPRESSED
RATE_PER_S: Final = 100.0


async def run(replicas: int, away_s: float, folder: Path) -> dict[str, Any]:
    """Watch a healthy copy while the broker is away, then compare all copies.

    Args:
        replicas: Of the weak copy, which needs all of them.
        away_s: How long to watch after the broker's death, and again after the mirror's.
        folder: Where files are kept.
    """
    copying = Copying(folder)
    bootstrap, victim = copying.cluster.bootstrap, copying.cluster.brokers[-1]
    try:
        await copying.cluster.start()
        async with KafkaLog({"bootstrap_servers": bootstrap}) as log:
            needs_all = {"min.insync.replicas": str(replicas)}
            weak = TopicSpec(PREFIX + WEAK, strangers.TOPICS[WEAK], replicas, needs_all)
            await log.create_topics([weak])
        await copying.begin(RATE_PER_S, seed=1)
        await copying.until_more_is_copied()
        assert victim.process is not None, "it runs"
        victim.process.kill()
        waits = {"after_broker": await asyncio.to_thread(_longest_wait_s, bootstrap, away_s)}
        waits["meanwhile"] = await asyncio.to_thread(_longest_wait_s, bootstrap, away_s / 4)
        await copying.kill_copier()
        waits["after_mirror"] = await asyncio.to_thread(_longest_wait_s, bootstrap, away_s)
        await copying.stop_writers()
        await victim.start()
        await copying.cluster.wait_for_all()
        verdict = await settle(bootstrap)
    finally:
        await copying.stop()
    return {"replicas": replicas, "away_s": away_s, "longest_wait_s": waits, **verdict.to_json()}


def _longest_wait_s(bootstrap: str, seconds: float) -> float:
    """Return the longest time in which a partition of the healthy copy got no record."""
    began_s = time.monotonic()
    arrivals = {partition: [began_s] for partition in range(strangers.TOPICS[WATCHED])}
    with StockKafka(bootstrap).consumer("watcher") as consumer:
        consumer.assign([TopicPartition(PREFIX + WATCHED, one, OFFSET_END) for one in arrivals])
        while (now_s := time.monotonic()) < began_s + seconds:
            message = consumer.poll(0.1)
            if message is not None and not message.error():
                arrivals[message.partition()].append(now_s)
    gaps = (b - a for times in arrivals.values() for a, b in pairwise([*times, now_s]))
    return round(max(gaps), 1)


@click.command()
@click.option("--replicas", type=click.IntRange(1, 3), default=3, help="Of the weak copy.")
@click.option("--seconds", type=click.FloatRange(1), default=40.0, help="To watch after a kill.")
@click.option("--folder", type=click.Path(path_type=Path), help="Keep all files here.")
@json_option
def main(*, replicas: int, seconds: float, folder: Path | None, as_json: bool) -> None:
    """Kill a broker that one copy needs, and measure how long another copy waits."""
    logging.getLogger("aiokafka").setLevel(logging.CRITICAL)  # each try to reach a dead broker
    with tempfile.TemporaryDirectory(prefix="dwcp-replicas-") as scratch:
        report = asyncio.run(run(replicas, seconds, (folder or Path(scratch)).resolve()))
    finish(report, as_json=as_json)


if __name__ == "__main__":
    main()
