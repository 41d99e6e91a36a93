"""A container engine for tests: the one that DOCKER_HOST names, or else a private one.

The private one is `dockerd` in network, mount and PID namespaces of its own. It has no route out,
so it pulls nothing, and its bridges, mounts and processes end with it. It needs root.
"""

import contextlib
import ctypes
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from tests.harness.waiting import wait_until

ANSWER_S: Final = 20.0
START_S: Final = 120.0
_UNSHARE: Final = ("unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child")
# dockerd and containerd write to these folders whatever their options say. The engine stops when
# its input closes, which also happens if the tests are killed.
_INIT: Final = """
ip link set lo up
for folder in /run /etc/docker /opt; do
  [ ! -d $folder ] || mount -t tmpfs tmpfs $folder
done
exec 3<&0
"$@" & engine=$!
{ read -r _ <&3 || kill $engine; } &
wait $engine
"""


class NoEngineError(Exception):
    """This machine cannot run containers; says why."""


class Engine(NamedTuple):
    """Where an engine answers, and its network namespace if that is not the machine's."""

    address: str
    namespace: Path | None = None

    def network(self) -> contextlib.AbstractContextManager[None]:
        """Let this thread, and the threads and processes that it starts, reach published ports."""
        return inside_network(self.namespace) if self.namespace else contextlib.nullcontext()


@contextlib.contextmanager
def inside_network(namespace: Path) -> Iterator[None]:
    """Put this thread, and the threads and processes that it starts, into a network namespace."""
    with Path("/proc/thread-self/ns/net").open("rb") as ours, namespace.open("rb") as theirs:
        _enter_namespace(theirs)
        try:
            yield
        finally:
            _enter_namespace(ours)


def _enter_namespace(file) -> None:
    if ctypes.CDLL(None, use_errno=True).setns(file.fileno(), 0):  # os.setns needs Python 3.12
        raise OSError(ctypes.get_errno(), f"cannot enter {file.name}")


@contextlib.contextmanager
def an_engine() -> Iterator[Engine]:
    """Yield a running engine; raises NoEngineError."""
    if (address := os.environ.get("DOCKER_HOST")) and answers(address):
        yield Engine(address)
        return
    if missing := [name for name in ("docker", "dockerd", "unshare") if not shutil.which(name)]:
        raise NoEngineError(f"DOCKER_HOST names none that answers, and {missing[0]} is missing")
    with tempfile.TemporaryDirectory(prefix="dwcp-dockerd-") as name:
        yield from _private_engine(Path(name))


def answers(address: str) -> bool:
    """Say whether an engine answers there."""
    if shutil.which("docker") is None:
        return False
    command = ["docker", "--host", address, "version", "--format", "{{.Server.Version}}"]
    try:
        subprocess.run(command, capture_output=True, timeout=ANSWER_S, check=True)
    except subprocess.SubprocessError:
        return False
    return True


def _private_engine(folder: Path) -> Iterator[Engine]:
    socket = folder / "docker.sock"
    address = f"unix://{socket}"
    options = {"data-root": "data", "exec-root": "exec", "pidfile": "pid"}
    command = [*_UNSHARE, "sh", "-ec", _INIT, "init", "dockerd", "--iptables=false"]
    command += [f"--host={address}", *(f"--{key}={folder / part}" for key, part in options.items())]
    # Containers stay within the resource limits of the tests, and systemd is out of reach.
    command += ["--cgroup-parent=.", "--exec-opt=native.cgroupdriver=cgroupfs"]
    with (folder / "log").open("wb") as log:
        engine = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log)
    try:
        with contextlib.suppress(TimeoutError):
            wait_until(
                lambda: engine.poll() is not None or (socket.exists() and answers(address)),
                START_S,
                "dockerd",
            )
        if not answers(address):
            raise NoEngineError(f"dockerd did not start: {(folder / 'log').read_text()[-500:]}")
        yield Engine(address, Path(f"/proc/{engine.pid}/ns/net"))
    finally:
        with contextlib.suppress(subprocess.TimeoutExpired):
            engine.communicate(timeout=START_S)
        engine.kill()
        engine.wait()


def docker(address: str, *arguments: str, timeout_s: float = 1_800.0) -> str:
    """Run the client and return what it says.

    Raises:
        RuntimeError: It failed; with its last words.
    """
    environment = {**os.environ, "DOCKER_HOST": address, "DOCKER_BUILDKIT": "0"}
    done = subprocess.run(
        [shutil.which("docker") or "docker", *arguments],
        capture_output=True,
        text=True,
        env=environment,
        timeout=timeout_s,
        check=False,
    )
    if done.returncode != 0:
        raise RuntimeError(f"docker {' '.join(arguments)}: {(done.stdout + done.stderr)[-2_000:]}")
    return done.stdout


def has_image(address: str, name: str) -> bool:
    """Say whether the engine has an image."""
    return bool(docker(address, "image", "ls", "--quiet", name).strip())


def compose_command() -> list[str]:
    """Return the words that call compose, none where it is not installed."""
    for words in (["docker", "compose"], ["docker-compose"]):
        if shutil.which(words[0]) is None:
            continue
        if subprocess.run([*words, "version"], capture_output=True, check=False).returncode == 0:
            return words
    return []
