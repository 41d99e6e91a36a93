"""Two clusters with no node, and `dwcp mirror run` or real MirrorMaker 2 between them.

Everything blocks, like `StockKafka`. Import the fixture `two_clusters` to share the brokers.
"""

import asyncio
import contextlib
import json
import os
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request
from pathlib import Path
from unittest.mock import patch

import pytest

from benchmarks.mm2.replicators import mm2_jars, start_mm2
from connectors.embedded.host import free_port
from connectors.embedded.java import find_java
from dwcp.client.http import post_json
from tests.harness.polling import eventually
from tests.harness.regions import new_broker, running
from tests.harness.servers import call
from tests.harness.stock import StockKafka

WAIT_S = 180
IDENTITY = "replication.policy.class = org.apache.kafka.connect.mirror.IdentityReplicationPolicy"
_SINGLE_BROKER = """
replication.factor = 1
checkpoints.topic.replication.factor = 1
heartbeats.topic.replication.factor = 1
offset-syncs.topic.replication.factor = 1
offset.storage.replication.factor = 1
offset.storage.partitions = 1
status.storage.replication.factor = 1
status.storage.partitions = 1
config.storage.replication.factor = 1
plugin.discovery = service_load
A.plugin.discovery = service_load
B.plugin.discovery = service_load
"""


class MirrorRun:
    """A running `dwcp mirror run`; `url` is that of its first target."""

    def __init__(self, process, port, log_path):
        self.process = process
        self.port = port
        self.url = f"http://127.0.0.1:{port}"
        self.log_path = log_path

    def get(self, path):
        with urllib.request.urlopen(self.url + path, timeout=60) as answer:  # noqa: S310 - loopback
            return json.load(answer)

    def post(self, path, body):
        return asyncio.run(post_json(self.url, path, body))

    def ask(self, path):
        """Return the status code and the text of an answer, also of an error."""
        try:
            answer = urllib.request.urlopen(self.url + path, timeout=60)  # noqa: S310 - loopback
        except urllib.error.HTTPError as error:
            answer = error
        with answer:
            return answer.status, answer.read().decode()

    def until(self, predicate, what):
        """Wait for a condition, and fail at once if the process ends."""

        def holds():
            assert self.process.poll() is None, self.log_path.read_text()
            return predicate()

        eventually(holds, what)

    def is_ready(self):
        with contextlib.suppress(OSError):
            return self.get("/status")["is_ready"]
        return False


class TwoClusters:
    """The clusters with the aliases `A` and `B`, as `a` and `b`."""

    def __init__(self, folder, bootstrap_a, bootstrap_b):
        self.a, self.b = StockKafka(bootstrap_a), StockKafka(bootstrap_b)
        self._folder = folder
        self._environment = os.environ | {
            "XDG_DATA_HOME": str(folder),
            "XDG_CONFIG_HOME": str(folder),
        }

    def properties(self, lines=""):
        """Write a file that enables A->B; `lines` come last, so they override the rest."""
        path = Path(tempfile.mkdtemp(dir=self._folder), "mm2.properties")
        path.write_text(
            f"clusters = A, B\nA->B.enabled = true\n{_SINGLE_BROKER}"
            f"A.bootstrap.servers = {self.a.config['bootstrap.servers']}\n"
            f"B.bootstrap.servers = {self.b.config['bootstrap.servers']}\n{lines}\n"
        )
        return path

    @contextlib.contextmanager
    def mirror_run(self, path, *options, prefix=()):
        """Yield a `MirrorRun` that is ready. Its log is printed if the test fails."""
        port = free_port()
        while free_port(port + 1) != port + 1:  # for a second target or worker
            port = free_port()
        log_path = path.with_name(f"dwcp-{port}.log")
        command = [sys.executable, "-m", "dwcp", "mirror", "run", path, f"--port={port}", *options]
        with (
            log_path.open("wb") as log,
            subprocess.Popen([*prefix, *command], stderr=log, env=self._environment) as process,
        ):
            try:
                run = MirrorRun(process, port, log_path)
                run.until(run.is_ready, "dwcp mirror run")
                yield run
            finally:
                process.terminate()
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(60)
                process.kill()
                sys.stderr.write(log_path.read_text())

    @contextlib.contextmanager
    def mirror_maker(self, path, *options):
        """Start real MirrorMaker 2, once for a file, and yield its `GuardedProcess`."""
        # It runs too briefly to repay Java's optimising compiler.
        with patch.dict(os.environ, JDK_JAVA_OPTIONS="-XX:TieredStopAtLevel=1"):
            process = call(start_mm2(path.parent, *options))
        try:
            yield process
        finally:
            call(process.stop())

    def remote_cluster_utils(self, group, *client_settings):
        """Return the lines of `AskMirrorClient.java` about cluster A, as B knows it."""
        source = Path(__file__).with_name("AskMirrorClient.java")
        class_path = os.pathsep.join(map(str, (self._folder, *mm2_jars())))
        if not (self._folder / "AskMirrorClient.class").exists():
            compiler = [
                "javac",
                "-J-XX:TieredStopAtLevel=1",
                "--release",
                "17",
                "-proc:none",
                "-cp",
                class_path,
            ]
            subprocess.run([*compiler, "-d", self._folder, source], check=True)
        bootstrap = f"bootstrap.servers={self.b.config['bootstrap.servers']}"
        command = [find_java().executable, "-XX:TieredStopAtLevel=1", "-cp", class_path]
        command += [source.stem, "A", group, bootstrap, *client_settings]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout.splitlines()

    def shell(self, script, **variables):
        """Run lines of a guide, and return the `CompletedProcess`."""
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        return subprocess.run(
            ["/bin/bash", "-ex", "-o", "pipefail", "-c", script],
            cwd=self._folder,
            env=self._environment | {"PATH": path} | variables,
            input="",
            capture_output=True,
            text=True,
            check=False,
        )

    def dwcp(self, *words, exit_code=0, prefix=()):
        """Run a command, and return its JSON. It finds the process by itself."""
        command = [*prefix, sys.executable, "-m", "dwcp", *words, "--json"]
        done = subprocess.run(
            command, env=self._environment, capture_output=True, text=True, check=False
        )
        assert exit_code in (None, done.returncode), done.stdout + done.stderr
        return json.loads(done.stdout)


@contextlib.contextmanager
def running_clusters(folder):
    a, b = new_broker(folder / "a"), new_broker(folder / "b")
    with running(a, b):
        yield TwoClusters(folder, a.bootstrap, b.bootstrap)


@pytest.fixture(scope="module")
def two_clusters(tmp_path_factory, broker_pool):
    a, b = broker_pool.lend(), broker_pool.lend()
    with running(a, b):
        yield TwoClusters(tmp_path_factory.mktemp("two-clusters"), a.bootstrap, b.bootstrap)
