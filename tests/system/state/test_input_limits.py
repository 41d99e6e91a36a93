"""A file past a limit gives one message that names the limit, under caps on memory and CPU."""

import gzip
import io
import os
import subprocess
import sys

import fastavro
import pytest

from schemas import registry

CAPS = """
import resource, sys
resource.setrlimit(resource.RLIMIT_AS, (1_500 << 20,) * 2)
resource.setrlimit(resource.RLIMIT_CPU, (60, 60))
from dwcp.cli import main
main()
"""
CHECK = ("config", "check")
PLACE = ("place", "--regions", "2", "--input")
BACKTEST = ("forecast", "backtest", "--input")
DEMO = ("demo", "--input")  # checks all documents before it starts anything


def bomb(filling, mib=2_048):
    return gzip.compress(filling * ((1 << 20) // len(filling))) * mib


def aliases():
    levels = (f"a{n + 1}: &a{n + 1} {{<<: [*a{n}, *a{n}, *a{n}, *a{n}]}}" for n in range(20))
    return "\n".join(["a0: &a0 {x: 1}", *levels]).encode()


def avro_bomb():
    output = io.BytesIO()
    record = {"name": "x" * (50 << 20), "tasks": []}
    fastavro.writer(output, registry.schema("TaskGraph"), [record], codec="deflate")
    return output.getvalue()


CASES = {
    "large.yaml": (CHECK, lambda: bomb(b"#"), "2 MiB"),
    "deep.yaml": (CHECK, lambda: b"a: " + b"[" * 100_000, "64 levels"),
    "aliases.yaml": (CHECK, aliases, "100,000 values"),
    "large.csv": (BACKTEST, lambda: bomb(b"0"), "256 MiB"),
    "rows.csv": (BACKTEST, lambda: bomb(b"1,1\n", 32), "5,000,000 lines"),
    "line.jsonl": (DEMO, lambda: bomb(b"0"), "33,554,432 characters"),
    "blank.jsonl": (DEMO, lambda: bomb(b" " * 63 + b"\n"), "1,048,576 blank"),
    "deep.json": (PLACE, lambda: b'{"a":' * 100_000, "128 levels"),
    "wide.json": (PLACE, lambda: bomb(b"{}, ", 128), "4,000,000 objects"),
    "tasks.graph": (PLACE, lambda: b"9000000000 0", "1 to 1,000,000 tasks"),
    "large.avro": (PLACE, avro_bomb, "48 MiB"),
}


@pytest.mark.parametrize("name", CASES)
def test_a_file_past_a_limit_gives_one_message(tmp_path, name):
    command, content, limit = CASES[name]
    (tmp_path / name).write_bytes(content())

    result = subprocess.run(
        [sys.executable, "-c", CAPS, *command, tmp_path / name],
        env=os.environ | {"OPENBLAS_NUM_THREADS": "1"},  # each thread reserves address space
        capture_output=True,
        text=True,
        check=False,
    )

    assert result.returncode == 3, result.stderr
    (message,) = (result.stdout + result.stderr).splitlines()
    assert limit in message
