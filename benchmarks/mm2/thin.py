"""The part `thin`: a wide backlog and a quiet topic share a link that carries little."""

import argparse
import asyncio
import os
import statistics
import time
from collections.abc import AsyncIterator
from typing import Final

from confluent_kafka import Producer

from benchmarks.mm2.audit import read_contents, verify
from benchmarks.mm2.replicators import MM2, RUN, WAN_SETTINGS, WINDOW, Job, Replicator, running
from benchmarks.mm2.site import REQUEST_MAX_S, Row, Site, open_site
from benchmarks.mm2.turns import POLL_S, Patience, chosen, new_job, reader_of, reported

PLACES: Final = {MM2: ("source", "target"), RUN: ("source", "target"), WINDOW: ("link",)}
RATES: Final = (64_000, 250_000, 1_000_000)  # bytes a second
PARTITIONS: Final = 24
RECORD_BYTES: Final = 4_000
BATCH_BYTES: Final = 65_536
QUIET_S: Final = 1.0  # between the quiet topic's records
SETTLE_S: Final = 4.0  # a node opens its links again once it has restored its state
PATIENCE: Final = 2  # times what the backlog needs; then the share so far counts


async def run(options: argparse.Namespace) -> AsyncIterator[Row]:
    """Let the replicators take turns, and yield a row for each place of the link and each rate."""
    turns = [(name, place) for name in chosen(options, [*PLACES]) for place in PLACES[name]]
    async with open_site(has_proxies=True) as site:
        for number, (name, place) in enumerate(turns):
            job = new_job(site, options, f"thin{number}", f"thin{number}-*", WAN_SETTINGS)
            rows = [
                {"part": "thin", "topic": f"{place} {rate // 1_000} kB/s", "replicator": name}
                for rate in RATES
            ]
            with reported(rows):
                topics = Topics(site, job)
                async with running(site, name, job) as replicator:
                    await asyncio.to_thread(topics.warm_up, replicator)
                    for row, rate in zip(rows, RATES, strict=True):
                        site.proxies[place].reshape(delay_ms=0, rate_bytes_per_s=rate)
                        try:
                            row.update(
                                await asyncio.to_thread(topics.measure, rate, options.seconds)
                            )
                        finally:
                            site.proxies[place].reshape(delay_ms=0, rate_bytes_per_s=None)
                        row.update(await asyncio.to_thread(topics.drain, replicator))
                del topics  # its clients would complain about the brokers' end
            for row in rows:
                yield row


class Topics:
    """The two topics of a turn, with a stock producer and stock consumers. All methods block."""

    def __init__(self, site: Site, job: Job) -> None:
        self._site, self._job = site, job
        self._wide, self._quiet = f"{job.region}-wide", f"{job.region}-quiet"
        site.create("a", self._wide, PARTITIONS)
        site.create("a", self._quiet, 1)
        settings = {"batch.size": BATCH_BYTES, "linger.ms": 20, "enable.idempotence": True}
        self._producer = Producer({"bootstrap.servers": site.source.bootstrap, **settings})
        self._written_count = 0
        self._missing: set[bytes] = set()  # keys in the wide topic
        self._quiet_sent_s: dict[bytes, float] = {}  # by key, until it arrives
        self._delays_s: list[float] = []

    def warm_up(self, replicator: Replicator) -> None:
        """Wait until every partition is being copied."""
        self._write_wide(PARTITIONS, 1)
        self._write_quiet()
        self._readers = [
            reader_of(self._site, self._job.copy_of(topic), count, Patience(replicator))
            for topic, count in ((self._wide, PARTITIONS), (self._quiet, 1))
        ]
        self.drain(replicator)
        time.sleep(SETTLE_S)

    def measure(self, rate: int, seconds: float) -> Row:
        """Write what the link carries in so long; all counts from the first record on."""
        count, began_s = round(rate * seconds / RECORD_BYTES), time.monotonic()
        self._write_wide(count, RECORD_BYTES)
        self._delays_s, due_s = [], began_s
        while self._missing and time.monotonic() < began_s + PATIENCE * seconds:
            if time.monotonic() >= due_s:
                self._write_quiet()
                due_s += QUIET_S
            self._read()
            time.sleep(POLL_S)
        ended_s, copied_bytes = time.monotonic(), (count - len(self._missing)) * RECORD_BYTES
        delays_s = self._delays_s + [ended_s - sent_s for sent_s in self._quiet_sent_s.values()]
        return {
            "useful_percent": round(100 * copied_bytes / (ended_s - began_s) / rate),
            "quiet_p50_s": round(statistics.median(delays_s), 1),
            "quiet_max_s": round(max(delays_s), 1),
        }

    def drain(self, replicator: Replicator) -> Row:
        """Wait for the rest, and compare the wide topic with its copy."""
        patience = Patience(replicator)
        while self._missing or self._quiet_sent_s:
            patience.wait("copied nothing", self._written_count - len(self._missing))
            self._read()
        source = read_contents(self._site, "a", self._wide, self._written_count)
        return {**verify(self._site, source, self._job.copy_of(self._wide))}

    def _write_wide(self, count: int, size_bytes: int) -> None:
        for index in range(count):
            self._missing.add(key := b"%d" % (self._written_count + index))
            partition = index * PARTITIONS // count
            self._producer.produce(self._wide, os.urandom(size_bytes), key, partition)
        self._written_count += count
        self._producer.flush(REQUEST_MAX_S)

    def _write_quiet(self) -> None:
        self._quiet_sent_s[key := os.urandom(16)] = time.monotonic()
        self._producer.produce(self._quiet, b"", key)
        self._producer.flush(REQUEST_MAX_S)

    def _read(self) -> None:
        wide, quiet = self._readers
        self._missing.difference_update(message.key() for message in wide.consume(10_000, 0))
        for message in quiet.consume(100, 0):
            if sent_s := self._quiet_sent_s.pop(message.key() or b"", None):
                self._delays_s.append(time.monotonic() - sent_s)
