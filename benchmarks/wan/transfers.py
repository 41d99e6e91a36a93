"""Bulk transfers over the emulated WAN: a mirrored topic, and one plain TCP connection."""

import asyncio
import contextlib
import os
import threading
import time
from collections.abc import Callable
from typing import Final, NamedTuple

from benchmarks.wan.emulator import B_ADDRESS, EmulatedWan
from benchmarks.wan.regions import WanRegion
from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord, TopicSpec
from dwcp.client.http import post_json

_RECORD_BYTES: Final = 50_000
_BATCH_RECORDS: Final = 10
_PARTITIONS: Final = 4
_STARTED_BYTES: Final = 30_000  # on the line; more than the requests before a transfer
_TIMEOUT_S: Final = 300


class Rates(NamedTuple):
    """Payload that arrived, and IP bytes on the line, both in Mbit/s."""

    payload: float
    line: float


def fill_topic(source: WanRegion, topic: str, size_bytes: float) -> int:
    """Create a topic of incompressible records, so that only the transport counts; returns them."""
    rounds = max(1, round(size_bytes / _RECORD_BYTES / _BATCH_RECORDS / _PARTITIONS))

    async def fill(log: KafkaLog, partition: int) -> None:
        for _ in range(rounds):
            batch = [NewRecord(None, os.urandom(_RECORD_BYTES)) for _ in range(_BATCH_RECORDS)]
            await log.append(topic, partition, batch)

    async def create() -> None:
        async with KafkaLog({"bootstrap_servers": source.broker.bootstrap}) as log:
            await log.create_topics([TopicSpec(topic, _PARTITIONS)])
            await asyncio.gather(*(fill(log, partition) for partition in range(_PARTITIONS)))

    source.submit(create()).result()
    return rounds * _BATCH_RECORDS * _PARTITIONS


def mirror_topic(wan: EmulatedWan, target: WanRegion, topic: str, record_count: int) -> Rates:
    """Mirror a filled topic, until the target has committed all of it."""

    def committed_bytes() -> int:
        time.sleep(0.1)
        rows = target.get("/mirror")["topics"]
        return _RECORD_BYTES * int(sum(row["records"] for row in rows if row["topic"] == topic))

    target.submit(post_json(target.node.url, "/mirror", {"from": "a", "topic": topic})).result()
    size_bytes = record_count * _RECORD_BYTES
    return _rates(wan, committed_bytes, lambda arrived: arrived / size_bytes)


def plain_tcp(wan: EmulatedWan, seconds: float) -> Rates:
    """Fill one TCP connection with the system's settings."""
    with wan.socket("b") as server, wan.socket("a") as sender:
        server.bind((B_ADDRESS, 0))
        server.listen()
        sender.settimeout(_TIMEOUT_S)
        sender.connect(server.getsockname())
        receiver, _ = server.accept()
        receiver.settimeout(_TIMEOUT_S)
        arrived, began_s = 0, time.monotonic()

        def send() -> None:
            with contextlib.suppress(OSError):  # the receiver ends the transfer by closing
                while True:
                    sender.sendall(bytes(1 << 18))

        def received_bytes() -> int:
            nonlocal arrived
            arrived += len(receiver.recv(1 << 18))
            return arrived

        sending = threading.Thread(target=send, daemon=True)
        sending.start()
        with receiver:
            rates = _rates(wan, received_bytes, lambda _: (time.monotonic() - began_s) / seconds)
        sending.join()
    return rates


def _rates(wan: EmulatedWan, poll: Callable[[], int], progress: Callable[[int], float]) -> Rates:
    """Time the whole transfer: a later start would count data that had crossed the line before."""
    began_s, idle_bytes = time.monotonic(), wan.counters()["ab"]["bytes"]
    deadline_s, has_started = began_s + _TIMEOUT_S, False
    while progress(arrived := poll()) < 1:
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"only {arrived:,} bytes arrived in {_TIMEOUT_S} s")
        has_started = has_started or wan.counters()["ab"]["bytes"] > idle_bytes + _STARTED_BYTES
        if not has_started:
            began_s = time.monotonic()
    seconds, line_bytes = time.monotonic() - began_s, wan.counters()["ab"]["bytes"] - idle_bytes
    return Rates(arrived * 8e-6 / seconds, line_bytes * 8e-6 / seconds)
