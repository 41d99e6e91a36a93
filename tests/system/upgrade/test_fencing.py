"""Mirror writers of the previous release and of this one fence each other, on real Kafka."""

import contextlib
import subprocess
import sys

import pytest

from streams import topics
from tests.harness.kafka import unique_topic
from tests.harness.releases import PREVIOUS, cached_release
from tests.harness.repository import ROOT
from tests.harness.stock import StockKafka

OK, FENCED, KILLED = "ok", "WriterFencedError", ""
# Writer `b` has share 1, and so another transactional id than `old`: only claims can fence them.
ZOMBIES = [
    ("old", "open", OK),
    ("old", "write 0", OK),
    ("old", "write 1", OK),
    ("b", "open 1 2 first", OK),
    ("old", "write 1", FENCED),
    ("a", "open 0 2 first", OK),
    ("b", "write 1", OK),  # its sibling's claim does not fence it
    ("a", "write 0", OK),
    ("a", "open 0 2 second", OK),
    ("b", "write 1", FENCED),
    ("b", "open 1 2 second", OK),
    ("old", "open", OK),
    ("a", "write 0", FENCED),
    ("b", "write 1", FENCED),
    ("old", "write 0", OK),
    ("old", "write 1", OK),
]
KILLS = [
    ("old", "open", OK),
    ("old", "write 1", OK),
    ("old", "die 1", KILLED),
    ("a", "open 0 2 first", OK),
    ("b", "open 1 2 first", OK),
    ("a", "write 0", OK),
    ("b", "write 1", OK),
    ("b", "die 1", KILLED),
    ("old again", "open", OK),
    ("old again", "write 0", OK),
    ("old again", "write 1", OK),
]
# In a rolling upgrade, both releases have shares of one generation.
SHARES = [
    ("old", "open 0 2 first", OK),
    ("b", "open 1 2 first", OK),
    ("old", "write 0", OK),
    ("b", "write 1", OK),
    ("b", "open 1 2 second", OK),
    ("old", "write 0", FENCED),
    ("old", "open 0 2 second", OK),
    ("b", "write 1", OK),
    ("old", "write 0", OK),
    ("old", "open 0 2 third", OK),
    ("b", "write 1", FENCED),
    ("old", "write 0", OK),
]


@pytest.mark.parametrize("steps", [ZOMBIES + SHARES, KILLS], ids=["zombies", "kills"])
def test_each_record_is_copied_once_while_writers_change(kafka_broker, steps):
    kafka, topic = StockKafka(kafka_broker.bootstrap), unique_topic("copy")
    kafka.create(topics.MIRROR, settings={"cleanup.policy": "compact"})
    kafka.create(topic, 2)
    old_env = cached_release(PREVIOUS).env
    script = ROOT / "tests/harness/upgrade/slot_writer.py"

    with contextlib.ExitStack() as stack:
        writers = {}
        for name in {name for name, _, _ in steps}:
            process = subprocess.Popen(
                [sys.executable, "-u", script, kafka_broker.bootstrap, topic],
                env=old_env if name.startswith("old") else None,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
                bufsize=1,
            )
            writers[name] = stack.enter_context(process)
            stack.callback(process.kill)
        for number, (name, command, expected) in enumerate(steps):
            writers[name].stdin.write(f"{command}\n")
            assert writers[name].stdout.readline().strip() == expected, (number, name, command)

    for partition in (0, 1):
        count = sum(step[1:] == (f"write {partition}", OK) for step in steps)
        assert [*map(int, kafka.values(topic, partition))] == [*range(count)]
