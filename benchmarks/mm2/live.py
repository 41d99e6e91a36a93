"""The part `live`: the delay of documents that come at a steady rate, over the emulated WAN."""

import argparse
import asyncio
import time
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from confluent_kafka import Consumer, Producer

from benchmarks.mm2.audit import read_contents, verify
from benchmarks.mm2.documents import PARTITIONS, Pool, documents, producer_of
from benchmarks.mm2.meter import Meter
from benchmarks.mm2.replicators import (
    MM2,
    MM2_QUICK,
    RAW,
    RUN,
    STATE,
    WAN_SETTINGS,
    WINDOW,
    Replicator,
    running,
)
from benchmarks.mm2.site import Row, Site, TurnError, open_site
from benchmarks.mm2.turns import Patience, chosen, new_job, reader_of, reported
from benchmarks.wan.emulator import LinkShape
from schemas.partitioning import partition_of
from streams.topics import REPLICA
from streams.topics import STATE as STATE_TOPIC

LINE: Final = LinkShape(20, 100, 0.001)
REPLICATORS: Final = (MM2, MM2_QUICK, RUN, RAW, WINDOW, STATE)
RATES: Final = (150, 1_400)  # documents a second
STATE_RATE: Final = 150  # changes a second, beside a backlog
SENT: Final = "sent_ms"  # header
WARM_UP_S: Final = 8.0
DRAIN_MAX_S: Final = 20.0


async def run(options: argparse.Namespace) -> AsyncIterator[Row]:
    """Let the replicators take turns, and yield a row for each rate."""
    pool = documents()
    async with open_site(LINE, congestion_control=options.congestion_control) as site:
        for number, name in enumerate(chosen(options, REPLICATORS)):
            topic = STATE_TOPIC if name == STATE else f"live{number}"
            job = new_job(site, options, f"live{number}", topic, WAN_SETTINGS)
            rows = [
                {"part": "live", "topic": topic, "replicator": name, "rate": rate} for rate in RATES
            ]
            with reported(rows):
                if name != STATE:
                    site.create("a", topic, PARTITIONS)
                async with running(site, name, job) as replicator:
                    copy = REPLICA if name == STATE else job.copy_of(topic)
                    values = _changes(pool) if name == STATE else pool
                    turn = (site, replicator, copy, values, rows, options.seconds)
                    await asyncio.to_thread(_measure, *turn)
            for row in rows:
                yield row


def _measure(
    site: Site, replicator: Replicator, copy: str, pool: Pool, rows: list[Row], seconds: float
) -> None:
    """Write and read at the rate of each row, and fill it in."""
    topic, sent = rows[0]["topic"], 0
    ends = (producer_of(site, topic), reader_of(site, copy, PARTITIONS, Patience(replicator)))
    for row in rows:
        flow = _Flow(ends, topic, pool, row["rate"])
        row.update(_at_rate(site, replicator, flow, seconds))
        sent += flow.sent
    ends[0].flush(DRAIN_MAX_S)
    if topic != STATE_TOPIC:  # whose changes are merged, not copied
        faults = verify(site, read_contents(site, "a", topic, sent), copy)
        for row in rows:
            row.update(faults, missing=row["missing"] or faults["missing"])


def _changes(pool: Pool) -> Pool:
    """Return documents as any Kafka client writes them to `dwcp.state`."""
    return [
        (key, b'{"entity": "%b", "document": %b}' % (key or b"", document))
        for key, document in pool
    ]


class _Flow:
    """Documents that are written at a steady rate and read where they are copied to.

    Attributes:
        sent: How many were written.
        arrived: When each was written, in ms since 1970, and how many ms later it was read.
    """

    def __init__(self, ends: tuple[Producer, Consumer], topic: str, pool: Pool, rate: int) -> None:
        self._producer, self._reader = ends
        self._topic, self._pool, self._rate = topic, pool, rate
        self._due_s = time.monotonic()
        self.sent = 0
        self.arrived: list[tuple[int, float]] = []

    def run(self, seconds: float) -> None:
        """Write and read for so long."""
        end_s = time.monotonic() + seconds
        while (now_s := time.monotonic()) < end_s:
            while self._due_s <= now_s:
                key, value = self._pool[self.sent % len(self._pool)]
                place = partition_of((key or b"").decode(), PARTITIONS)
                headers = {SENT: str(_now_ms())}
                self._producer.produce(self._topic, value, key, place, headers=headers)
                self.sent += 1
                self._due_s += 1 / self._rate
            self._producer.poll(0)
            self.read(min(self._due_s, end_s) - now_s)

    def read(self, wait_s: float) -> None:
        """Read one document, if there is one in time."""
        message = self._reader.poll(max(0.0, wait_s))
        sent_ms = message and dict(message.headers() or ()).get(SENT)
        if sent_ms:  # else it is one of DWCP's own, which say that a log goes on
            self.arrived.append((int(sent_ms), time.time() * 1_000 - int(sent_ms)))

    def begin(self, patience: Patience) -> None:
        """Write until the first document has arrived."""
        while not self.arrived:
            patience.wait("copied nothing")
            self.run(0.1)

    def delays(self, begin_ms: int, end_ms: int) -> Row:
        """Read the rest, and return the delays of the documents that were written in a period."""
        deadline_s = time.monotonic() + DRAIN_MAX_S
        while len(self.arrived) < self.sent and time.monotonic() < deadline_s:
            self.read(0.1)
        delays_ms = sorted(delay for at_ms, delay in self.arrived if begin_ms <= at_ms < end_ms)
        if not delays_ms:
            raise TurnError("nothing arrived in time")
        return {
            "p50_ms": round(delays_ms[len(delays_ms) // 2]),
            "p99_ms": round(delays_ms[len(delays_ms) * 99 // 100]),
        }


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _at_rate(site: Site, replicator: Replicator, flow: _Flow, seconds: float) -> Row:
    flow.begin(Patience(replicator))
    meter = Meter(replicator.pids, site.kafka_pids)
    flow.run(WARM_UP_S)
    begin_ms, sent, line_bytes, before = _now_ms(), flow.sent, site.line_bytes(), meter.mark()
    flow.run(seconds)
    sent, line_bytes, after = flow.sent - sent, site.line_bytes() - line_bytes, meter.mark()
    row = meter.row(before, after) | flow.delays(begin_ms, _now_ms())
    return row | {
        "events": sent,
        "missing": flow.sent - len(flow.arrived),  # after the time to drain; negative: repeated
        "wire_bytes_per_event": round(line_bytes / sent),
        "cpu_s_per_1000": round((after["cpu_s"] - before["cpu_s"]) * 1_000 / sent, 2),
    }


def state_beside(site: Site, replicator: Replicator, watch_copy: Callable[[], Row]) -> Row:
    """Return a copy's figures, and the delays of state changes that were written during it."""
    patience = Patience(replicator)
    reader = reader_of(site, REPLICA, PARTITIONS, patience)
    ends = (producer_of(site, STATE_TOPIC), reader)
    flow = _Flow(ends, STATE_TOPIC, _changes(documents()), STATE_RATE)
    flow.begin(patience)
    with ThreadPoolExecutor(1) as thread:
        copy = thread.submit(watch_copy)
        while not copy.done():
            flow.run(0.05)
    row, end_ms = copy.result(), _now_ms()
    row |= flow.delays(end_ms - round(row["seconds"] * 1_000), end_ms)
    ends[0].flush(DRAIN_MAX_S)
    reader.close()
    return row
