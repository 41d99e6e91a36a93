"""Stops or kills real MirrorMaker 2 while a producer writes, and runs DWCP on the same file.

Exit code 1: a record is lost, out of order, or repeated by DWCP.
"""

import argparse
import contextlib
import itertools
import json
import os
import signal
import sys
import tempfile
import threading
import time
from pathlib import Path

from confluent_kafka import Producer

from tests.harness.mirror_run import WAIT_S, running_clusters
from tests.harness.polling import eventually
from tests.harness.waiting import is_gone, wait_until

PARTITIONS = 4
SIGNALS = {"clean": signal.SIGTERM, "kill": signal.SIGKILL}


def take_over(clusters, stop, *, rate=500, seconds=5.0, flush_ms=60_000):
    """Run one takeover, and return what stock clients find afterwards.

    Args:
        clusters: `TwoClusters`.
        stop: A key of `SIGNALS`.
        rate: Records a second.
        seconds: How long MirrorMaker copies at least.
        flush_ms: Its `offset.flush.interval.ms`.
    """
    source, target, topic = clusters.a, clusters.b, f"takeover-{stop}"
    copy = f"A.{topic}"
    source.create(topic, PARTITIONS)
    path = clusters.properties(
        f"topics = {topic}\nB.offset.flush.interval.ms = {flush_ms}\n"
        "emit.heartbeats.enabled = false\nemit.checkpoints.enabled = false"
    )

    def has_caught_up():
        return [row["state"] for row in run.get("/mirror")["topics"]] == ["up"]

    with producing(source, topic, rate) as finish:
        with clusters.mirror_maker(path, "--clusters", "B") as mirror_maker:
            eventually(lambda: target.values(copy), "MirrorMaker's first records")
            threading.Event().wait(seconds)
            os.kill(mirror_maker.pid, SIGNALS[stop])
            wait_until(lambda: is_gone(mirror_maker.pid), WAIT_S, "MirrorMaker's end")
        stored = _stored_count(target, topic)
        before = _contents(target, copy)
        with clusters.mirror_run(path) as run:
            run.until(has_caught_up, "the takeover")
            finish()
            verified = clusters.dwcp("mirror", "verify", topic, "--from=A", "--to=B", "--wait=60")
    written, after = _contents(source, topic), _contents(target, copy)
    repeats_before = len(before) - len({*before})
    return {
        "stop": stop,
        "rate": rate,
        "records": len(written),
        "by_mirrormaker": len(before),
        "beyond_its_offsets": len({*before}) - stored,
        "by_dwcp": len(after) - len(before),
        "verified": verified["records"],
        "lost": len({*written} - {*after}),
        "repeated_by_mirrormaker": repeats_before,
        "repeated_by_dwcp": len(after) - len({*after}) - repeats_before,
        "in_order": [*dict.fromkeys(after)] == written,
    }


@contextlib.contextmanager
def producing(kafka, topic, rate):
    """Write numbered records until the yielded function is called."""
    producer, stopping = Producer(kafka.config | {"enable.idempotence": True}), threading.Event()

    def produce():
        began_s = time.monotonic()
        for number in itertools.count():
            if stopping.wait(began_s + number / rate - time.monotonic()):
                return
            producer.produce(topic, b"%0100d" % number, b"%d" % (number % 50), number % PARTITIONS)
            producer.poll(0)

    def finish():
        stopping.set()
        thread.join()
        assert producer.flush(WAIT_S) == 0

    thread = threading.Thread(target=produce)
    thread.start()
    try:
        yield finish
    finally:
        finish()


def _contents(kafka, topic):
    return [(n, record) for n, records in kafka.read(topic).items() for record in records.values()]


def _stored_count(kafka, topic):
    """Return how many records MirrorMaker's stored offsets account for."""
    newest = {record.key: record.value for _, record in _contents(kafka, "mm2-offsets.A.internal")}
    return sum(
        json.loads(value)["offset"] + 1 for key, value in newest.items() if topic.encode() in key
    )


def _run(options):
    with (
        tempfile.TemporaryDirectory(prefix="dwcp-takeover-") as name,
        running_clusters(Path(name)) as clusters,
    ):
        load = {"rate": options.rate, "seconds": options.seconds}
        return [take_over(clusters, stop, **load) for stop in SIGNALS]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rate", type=int, default=500, help="records a second")
    parser.add_argument(
        "--seconds", type=float, default=70, help="of MirrorMaker; it stores offsets every 60"
    )
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    rows = _run(options)
    lines = [f"{key:<24}" + "".join(f"{row[key]!s:>10}" for row in rows) for key in rows[0]]
    sys.stdout.write((json.dumps({"rows": rows}) if options.json else "\n".join(lines)) + "\n")
    sys.exit(any(row["lost"] or row["repeated_by_dwcp"] or not row["in_order"] for row in rows))


if __name__ == "__main__":
    main()
