"""What the same records cost others, in topics of their own on the origin's Kafka."""

import asyncio
import enum
import subprocess
import sys
from collections.abc import Collection, Sequence
from pathlib import Path
from statistics import median
from typing import Final

from benchmarks.state_rates.fleet import Message
from benchmarks.state_rates.regions import Regions
from benchmarks.state_rates.stock import produce, stock_producer
from benchmarks.state_rates.tools import tool
from connectors.kafka.log import KafkaLog
from connectors.log import TopicSpec

FLOOR_RUNS: Final = 3  # every ratio depends on it, and it is short


class Rival(enum.StrEnum):
    """What DWCP is compared with."""

    FLOOR = "floor"
    QUIX = "quix"
    ZSTD = "zstd"  # the bytes that Kafka stores if the producer compresses
    RELEASE = "release"


async def measure_rivals(
    regions: Regions, rivals: Collection[Rival], name: str, messages: Sequence[Message]
) -> dict[str, float]:
    """Return their CPU and bytes for all of the messages; `name` must be new."""
    bootstrap, totals = regions.origin.broker.bootstrap, {}

    async def fill(topic: str, compression: str, records: Sequence[Message]) -> None:
        async with KafkaLog({"bootstrap_servers": bootstrap}) as log:
            await log.create_topics([TopicSpec(topic, regions.partition_count)])
        with stock_producer(bootstrap, topic, compression) as producer:
            await asyncio.to_thread(produce, producer, topic, records)

    async def cpu_us(python: Path, rival: Rival) -> float:
        script = Path(__file__).with_name("readers.py")
        command = [str(word) for word in (python, "-I", script, rival, bootstrap, name)]
        output = await asyncio.to_thread(subprocess.check_output, [*command, str(len(messages))])
        return 1e6 * float(output.split()[-1])

    if Rival.ZSTD in rivals:
        await fill(f"{name}.zstd", "zstd", messages)
        totals["zstd_bytes"] = float(regions.origin.stored_bytes(f"{name}.zstd"))
    if Rival.FLOOR in rivals or Rival.QUIX in rivals:
        # Quix Streams has no state for a record without a key.
        await fill(name, "none", [record._replace(key=record.key or b"all") for record in messages])
    if Rival.FLOOR in rivals:
        runs_us = [await cpu_us(Path(sys.executable), Rival.FLOOR) for _ in range(FLOOR_RUNS)]
        totals["floor_cpu_us"] = median(runs_us)
    if Rival.QUIX in rivals:
        totals["quix_cpu_us"] = await cpu_us(tool("python"), Rival.QUIX)
    return totals
