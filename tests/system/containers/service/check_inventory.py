"""Go writes in the east, and a Faust table follows in the west; run by test_pytest_plugin.py."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from urllib.request import urlopen

import dwcp


def expected_after(last_round):
    """Return what the author of producer.go expects."""
    rounds = range(1, last_round + 1)
    changed = {"round": last_round, "starts": last_round, "tags": [f"r{n}" for n in rounds]}
    return {
        f"machine-{number}": {"number": number, "site": "Zürich"}
        | (changed if number >= 20 else {})
        for number in range(40)
        if number not in rounds
    }


def get_lines(url):
    with urlopen(url, timeout=60) as answer:  # noqa: S310 - loopback
        return [json.loads(line) for line in answer]


@contextlib.contextmanager
def worker(region, ends_by):
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = [sys.executable, "-m", "faust", "-A", "inventory", "worker", f"--web-port={port}"]
    environment = os.environ | {"BROKER": f"kafka://{region.bootstrap}"}
    with subprocess.Popen(command, env=environment) as process:
        try:
            yield f"http://127.0.0.1:{port}/machines/"
        finally:
            process.send_signal(ends_by)


def wait_for_table(url, regions, last_round):
    """Return the ids that the worker's agent was given until its table was right."""
    expected, shown = expected_after(last_round), {"table": None}
    deadline_s = time.monotonic() + 180
    while shown["table"] != expected and time.monotonic() < deadline_s:
        time.sleep(0.2)
        with contextlib.suppress(OSError):
            (shown,) = get_lines(url)
    assert shown["table"] == expected
    merged = get_lines(f"{regions['west'].url}/state?type=machine")
    assert {entity["entity"]: entity["document"] for entity in merged} == expected
    return set(shown["delivered"])


def test_the_table_equals_the_merged_state_after_a_stop_and_a_kill(dwcp_regions):
    def produce(round_number):
        command = ["./producer", dwcp_regions["east"].bootstrap, str(round_number)]
        subprocess.run(command, check=True, timeout=120)

    assert Path(dwcp.__file__).is_relative_to(sys.prefix), "not the installed wheel"
    west = dwcp_regions["west"]
    produce(0)
    with worker(west, signal.SIGTERM) as url:
        for round_number in range(1, 6):
            produce(round_number)
            wait_for_table(url, dwcp_regions, round_number)

    produce(6)
    with worker(west, signal.SIGKILL) as url:
        delivered = wait_for_table(url, dwcp_regions, 6)
        assert delivered == {f"machine-{number}" for number in (6, *range(20, 40))}, "a replay"
        produce(7)

    produce(8)
    with worker(west, signal.SIGTERM) as url:
        wait_for_table(url, dwcp_regions, 8)
