"""How much of a link does the log of linearizable keys take?

    python -m benchmarks.control_bytes [--seconds 30] [--rate 200] [--puts 20] [--json]

Two regions on this machine: documents go both ways, and one region's log of linearizable keys is
copied to the other before all else. The overhead counts all TCP bytes of the first region's link,
both ways, that are not other classes' data: that log, heartbeats, acknowledgements, frames and TLS.
"""

import argparse
import asyncio
import json
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import Any

from rich.console import Console

from connectors.embedded.jars import KAFKA_VERSION
from connectors.kafka.log import KafkaLog
from dwcp.client.http import post_json
from dwcp.client.keys import Keys
from dwcp.demo.cluster import ClusterSettings, DemoCluster
from dwcp.demo.steady import steady_load
from dwcp.machine import machine
from schemas.registry import decode_event
from streams import topics

WARM_UP_S = 15


def main() -> None:
    """Run and report."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--seconds", type=int, default=30)
    parser.add_argument("--rate", type=float, default=200.0)
    parser.add_argument("--puts", type=float, default=20.0)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    sent, link_bytes = asyncio.run(measure(options.seconds, options.rate, options.puts))
    share = 100 * sent["control"] / sum(sent.values())
    rate = sent["control"] / options.seconds
    Console(stderr=True).print(f"log of keys: {share:.1f} % of what was sent, {rate:,.0f} bytes/s")
    overhead = 100 * (1 - (sum(sent.values()) - sent["control"]) / link_bytes)
    Console(stderr=True).print(f"with heartbeats, acknowledgements and framing: {overhead:.1f} %")
    if options.json:
        report = {"machine": machine(kafka=KAFKA_VERSION), **vars(options), "sent_bytes": sent}
        report |= {"link_bytes": link_bytes, "overhead_percent": overhead}
        sys.stdout.write(json.dumps(report) + "\n")


async def measure(seconds: int, rate_per_s: float, puts_per_s: float) -> tuple[dict[str, int], int]:
    """Return bytes sent from the first region by class of traffic, and all TCP bytes."""
    with tempfile.TemporaryDirectory(prefix="dwcp-control-") as folder:
        cluster = DemoCluster(ClusterSettings(("east", "west"), Path(folder)))
        log = KafkaLog({"bootstrap_servers": cluster.bootstraps["east"]})
        try:
            await cluster.start()
            rule = {"from": "east", "topic": topics.LOG, "priority": "control"}
            await post_json(cluster.urls["west"], "/mirror", rule)
            async with steady_load(cluster.bootstraps, rate_per_s):
                await asyncio.sleep(WARM_UP_S)
                first = (await log.end_offsets(topics.LINKS))[0]
                (link,) = cluster.links["east", "west"]
                before = link.forward_bytes + link.backward_bytes
                await put_keys(cluster.urls["east"], seconds, puts_per_s)
                last = (await log.end_offsets(topics.LINKS))[0]
                link_bytes = link.forward_bytes + link.backward_bytes - before
            return await sent_by_class(log, first, last), link_bytes
        finally:
            await log.close()
            await cluster.stop()


async def put_keys(url: str, seconds: int, puts_per_s: float) -> None:
    """Write keys at a steady rate."""
    began_s = time.monotonic()
    async with Keys(url) as keys:
        for number in range(round(seconds * puts_per_s)):
            await keys.put(f"jobs/{number % 100}", number)
            await asyncio.sleep(max(0.0, began_s + number / puts_per_s - time.monotonic()))


async def sent_by_class(log: KafkaLog, first: int, last: int) -> dict[str, int]:
    """Add up the samples that nodes wrote of their links."""
    sent: Counter[str] = Counter()
    records: Any = await log.read(topics.LINKS, 0, first, last)
    for record in records.records:
        sent.update(decode_event(record.value)[1]["class_bytes"])
    return dict(sent)


if __name__ == "__main__":
    main()
