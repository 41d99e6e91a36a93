"""`python -m connectors.embedded.warm_up`: fetch Kafka and make its later starts cheaper.

Runs a broker once to learn which classes it loads, and archives them in the user's cache.
"""

import asyncio
import logging
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from connectors.embedded.broker import KafkaBroker
from connectors.embedded.class_archive import archive_path
from connectors.embedded.host import free_port
from connectors.embedded.jars import ensure_jars
from connectors.embedded.java import find_java
from connectors.embedded.settings import java_command
from connectors.kafka.clients import Consumer, Producer
from connectors.kafka.log import KafkaLog
from connectors.log import TopicSpec

_TIMEOUT_S: Final = 180


async def _exercise_broker(folder: Path) -> None:
    """Use what nodes use: topics, transactions and consumer groups."""
    async with asyncio.timeout(_TIMEOUT_S), KafkaBroker(folder, port=free_port()) as broker:
        async with KafkaLog({"bootstrap_servers": broker.bootstrap}) as log:
            await log.create_topics([TopicSpec("warm-up", 1)])
        producer = Producer(bootstrap_servers=broker.bootstrap, transactional_id="warm-up")
        async with producer, producer.transaction():
            await producer.send("warm-up", b"record")
        async with Consumer(
            "warm-up",
            bootstrap_servers=broker.bootstrap,
            group_id="warm-up",
            auto_offset_reset="earliest",
        ) as consumer:
            await consumer.getone()


def _record_classes(folder: Path) -> Path:
    """Return one list of the classes that the storage tool and the broker load."""
    options = os.environ.get("JDK_JAVA_OPTIONS", "")
    os.environ["JDK_JAVA_OPTIONS"] = f"{options} -XX:DumpLoadedClassList=%p.classes"
    try:
        asyncio.run(_exercise_broker(folder))
    finally:
        os.environ["JDK_JAVA_OPTIONS"] = options
    # Each process numbers its classes from 0. Only those of custom loaders ("source:") need ids.
    lines = dict.fromkeys(
        line.partition(" id: ")[0]
        for path in sorted(folder.glob("*.classes"))
        for line in path.read_text().splitlines()
        if " source: " not in line
    )
    merged = folder / "classlist"
    merged.write_text("\n".join(lines) + "\n")
    return merged


def main() -> None:
    """Build the archive unless it exists."""
    java, jars = find_java(), ensure_jars()
    archive = archive_path(java, jars)
    if archive.exists():
        return
    sys.stderr.write("archiving Kafka's classes for faster starts ...\n")
    logging.getLogger("aiokafka").setLevel(logging.CRITICAL)  # it logs each retry on a new cluster
    with tempfile.TemporaryDirectory(dir=archive.parent) as folder:
        unfinished = Path(folder) / archive.name
        command = [
            *java_command(java, jars),
            "-Xshare:dump",
            "-Xmx256M",
            f"-XX:SharedClassListFile={_record_classes(Path(folder))}",
            f"-XX:SharedArchiveFile={unfinished}",
        ]
        dump = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603
        if dump.returncode == 0:
            unfinished.replace(archive)
        else:
            output = (dump.stdout + dump.stderr)[-500:]
            sys.stderr.write(f"this Java builds no archive; brokers start without:\n{output}\n")


if __name__ == "__main__":
    main()
