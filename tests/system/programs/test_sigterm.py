"""As a container's first process, a command ends on SIGTERM before it has started, too."""

import contextlib
import json
import os
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from tests.harness.releases import CURRENT

UNSHARE = ["unshare", "--map-root-user", "--pid", "--kill-child"]


@contextlib.contextmanager
def as_pid_1(*words):
    """Yield a function that sends SIGTERM and returns the exit code."""
    try:
        subprocess.run([*UNSHARE, "true"], check=True, capture_output=True)
    except (OSError, subprocess.CalledProcessError):
        pytest.skip("needs Linux with user namespaces")

    def terminate():
        child = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text()
        os.kill(int(child), signal.SIGTERM)
        return process.wait(60)

    with subprocess.Popen([*UNSHARE, *CURRENT.command(*words)]) as process:
        try:
            yield terminate
        finally:
            process.kill()


@pytest.fixture
def silent():
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(60)
        yield server, f"127.0.0.1:{server.getsockname()[1]}"


@pytest.mark.parametrize("command", ["start --config", "mirror run", "mirror doctor"])
def test_while_it_reads_its_file(command, tmp_path):
    os.mkfifo(pipe := tmp_path / "file")
    with as_pid_1(*command.split(), pipe) as terminate, pipe.open("w"):
        assert terminate() == 128 + signal.SIGTERM


def test_a_command_without_a_handler_of_its_own(silent):
    server, address = silent
    with as_pid_1("state", "watch", f"--url=http://{address}") as terminate, server.accept()[0]:
        assert terminate() == 128 + signal.SIGTERM


def test_a_node_that_waits_for_kafka(silent, tmp_path):
    server, address = silent
    config = tmp_path / "region.yaml"
    config.write_text(json.dumps({"region": "a", "kafka": {"bootstrap": address}}))
    with as_pid_1("start", "--config", config, "--json") as terminate, server.accept()[0]:
        assert terminate() == 0
