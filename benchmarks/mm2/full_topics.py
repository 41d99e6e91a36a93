"""The parts `copy` and `backlog`: a replicator starts cold on a full topic."""

import argparse
import asyncio
import contextlib
import itertools
import os
import time
from collections.abc import AsyncIterator
from typing import Final

from confluent_kafka import Producer

from benchmarks.mm2.audit import read_contents, verify
from benchmarks.mm2.documents import PARTITIONS, documents, producer_of, random_records
from benchmarks.mm2.meter import Meter
from benchmarks.mm2.replicators import MM2, RAW, RUN, WAN_SETTINGS, WINDOW, Replicator, running
from benchmarks.mm2.shapes import fill
from benchmarks.mm2.site import REQUEST_MAX_S, Row, Site, open_site, say
from benchmarks.mm2.turns import POLL_S, Patience, chosen, new_job, reader_of, reported, watch

REPLICATORS: Final = (MM2, RUN, RAW, WINDOW)
COPY_MB: Final = 1_500
BACKLOG: Final = 30_000  # one-record batches


async def copy(options: argparse.Namespace) -> AsyncIterator[Row]:
    """Yield a row for each kind of records and replicator."""
    async with open_site() as site:
        for topic, pool in (("random", random_records()), ("json", documents())):
            say(f"filling {topic}")
            site.create("a", topic, PARTITIONS)
            mean_bytes = sum(len(value) for _, value in pool) // len(pool)
            count = (options.mb or COPY_MB) * 1_000_000 // mean_bytes
            pairs = itertools.islice(itertools.cycle(pool), count)
            value_bytes = fill(producer_of(site, topic), topic, PARTITIONS, pairs)
            contents = read_contents(site, "a", topic, count)
            for number, name in enumerate(chosen(options, REPLICATORS)):
                job = new_job(site, options, f"copy-{topic}{number}", topic, WAN_SETTINGS)
                row: Row = {"part": "copy", "topic": topic, "replicator": name}
                mirror = job.copy_of(topic)
                with reported([row]):
                    async with running(site, name, job) as replicator:
                        row |= await asyncio.to_thread(
                            watch, site, replicator, mirror, count, value_bytes
                        )
                        row |= await asyncio.to_thread(verify, site, contents, mirror)
                site.delete("b", [mirror])
                yield row


async def backlog(options: argparse.Namespace) -> AsyncIterator[Row]:
    """Yield a row for each replicator."""
    topic = "singles"
    async with open_site(is_replicated=True) as site:
        say(f"filling {topic}")
        site.create("a", topic, 1)
        settings = {"batch.num.messages": 1, "enable.idempotence": True}
        pairs = ((None, b"%010d" % number + os.urandom(90)) for number in range(BACKLOG))
        fill(Producer({"bootstrap.servers": site.source.bootstrap, **settings}), topic, 1, pairs)
        contents = read_contents(site, "a", topic, BACKLOG)
        for number, name in enumerate(chosen(options, REPLICATORS)):
            job = new_job(site, options, f"backlog{number}", topic, WAN_SETTINGS)
            row: Row = {"part": "backlog", "topic": topic, "replicator": name}
            mirror = job.copy_of(topic)
            with reported([row]):
                # The consumer comes first: a replicator may copy before it says that it is ready.
                reading = asyncio.create_task(asyncio.to_thread(_read_backlog, site, mirror))
                async with running(site, name, job):
                    row |= await reading
                    row |= await asyncio.to_thread(verify, site, contents, mirror)
            yield row


def _read_backlog(site: Site, mirror: str) -> Row:
    meter, patience = Meter((), ()), Patience(Replicator([]))
    before = meter.mark()
    with contextlib.closing(reader_of(site, mirror, 1, patience)) as target:
        created_s = time.monotonic()
        numbers: list[int] = []
        while len(numbers) < BACKLOG:
            patience.wait(f"added nothing to {mirror}", len(numbers))
            messages = target.consume(BACKLOG, POLL_S)
            numbers += (int(message.value()[:10]) for message in messages if not message.error())
        after = meter.mark()
        replicas = target.list_topics(mirror, REQUEST_MAX_S).topics[mirror].partitions[0].replicas
    return {
        "others_cores": meter.row(before, after)["others_cores"],
        "since_start_s": round(after["s"] - before["s"], 1),
        "since_topic_s": round(after["s"] - created_s, 1),
        "replicas": len(replicas),
        "is_equal": numbers == [*range(BACKLOG)],
    }
