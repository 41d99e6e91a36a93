"""A real Kubernetes cluster of one machine, in namespaces of its own.

It runs as an unprivileged user who is root only there, so it can change no setting of the machine.
It has no route out, and all its processes and mounts end with it. Starting it needs root.
"""

import contextlib
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from tests.harness.containers.engine import inside_network
from tests.harness.waiting import wait_until

START_S: Final = 600.0
_FIRST_ID, _ID_COUNT = 2_000_000, 65_536  # above the ranges that useradd gives to a machine's users
_PACKAGES: Final = (
    *(f"kubernetes-{part}=1.34" for part in ("server", "node", "client")),
    *("etcd", "coredns", "cni-plugins"),
)
_MACHINE_PROGRAMS: Final = ("micromamba", "helm", "containerd", "runc", "nft", "ip", "unshare")
# The user gets its ids while the shell waits, and with the next exec its permissions.
_NAMESPACES: Final = (
    "read -r _ && "
    "exec unshare --net --mount --pid --uts --ipc --mount-proc --kill-child bash init.sh"
)


class NoClusterError(Exception):
    """This machine cannot run the cluster; says why."""


class AddressRanges(NamedTuple):
    """The addresses of a cluster."""

    node: str
    pods: str
    services: str


IPV4: Final = AddressRanges("10.244.0.1", "10.244.0.0/24", "10.96.0.0/24")
IPV6: Final = AddressRanges("fd00:244::1", "fd00:244::/64", "fd00:96::/112")


class KubernetesCluster(NamedTuple):
    """A running cluster. Only a thread that is `inside` it can reach it."""

    folder: Path
    programs: Path
    pid: int

    def inside(self):
        """Return a context in which this thread, and what it starts, use the cluster's network."""
        return inside_network(Path(f"/proc/{self.pid}/ns/net"))

    def run(self, program: str, *words, text: str | None = None) -> subprocess.CompletedProcess:
        """Run `kubectl` or `helm`, with `text` as its input."""
        environment = {
            "PATH": _path(self.programs),
            "HOME": str(self.folder / "client"),
            "KUBECONFIG": str(self.folder / "kubeconfig"),
        }
        command = [program, *map(str, words)]
        return subprocess.run(
            command, input=text, env=environment, capture_output=True, text=True, check=False
        )

    def output(self, program: str, *words, text: str | None = None) -> str:
        """Return what a command prints; it must succeed."""
        done = self.run(program, *words, text=text)
        assert done.returncode == 0, f"{done.args}: {done.stdout}{done.stderr}"
        return done.stdout

    def apply(self, *manifests: dict) -> None:
        """Create or change objects."""
        items = {"apiVersion": "v1", "kind": "List", "items": manifests}
        self.output("kubectl", "apply", "--filename=-", text=json.dumps(items))

    def kill_container(self, container_id: str) -> None:
        """Send SIGKILL, which `kubectl exec` cannot send to a container's first process."""
        runtime = f"--address=/proc/{self.pid}/root/run/containerd/containerd.sock"
        task = container_id.removeprefix("containerd://")
        self.output("ctr", runtime, "--namespace=k8s.io", "task", "kill", "--signal=KILL", task)


def check_machine() -> None:
    """Raise NoClusterError if the machine plainly lacks something."""
    if os.geteuid() != 0:
        raise NoClusterError("only root can give the cluster's user its ids")
    if missing := [name for name in _MACHINE_PROGRAMS if not shutil.which(name)]:
        raise NoClusterError(f"missing: {', '.join(missing)}; see .ci/install-tools")


def install_programs(folder: Path) -> None:
    """Install Kubernetes from conda-forge into a folder that everybody can read."""
    command = ["micromamba", "create", "--quiet", "--yes", "--channel=conda-forge"]
    done = subprocess.run(
        [*command, f"--prefix={folder}", *_PACKAGES], capture_output=True, text=True, check=False
    )
    if done.returncode != 0:
        raise NoClusterError(f"Kubernetes could not be installed: {done.stderr[-1_000:]}")


@contextlib.contextmanager
def a_cluster(
    folder: Path, programs: Path, images: Path, network: AddressRanges
) -> Iterator[KubernetesCluster]:
    """Run a cluster with the images of an archive; raises NoClusterError.

    Everybody must be able to read `programs`, `images` and the parent of the new `folder`.
    """
    folder.mkdir()
    shutil.copy(Path(__file__).with_name("init.sh"), folder)
    os.chown(folder, _FIRST_ID, _FIRST_ID)
    environment = {"PATH": _path(programs), "HOME": folder, "PROGRAMS": programs, "IMAGES": images}
    environment |= {name.upper(): value for name, value in network._asdict().items()}
    with (folder / "init.log").open("wb") as log:
        init = subprocess.Popen(
            [shutil.which("unshare"), "--user", "sh", "-c", _NAMESPACES],
            stdin=subprocess.PIPE,
            stdout=log,
            stderr=log,
            cwd=folder,
            env=environment,
            user=_FIRST_ID,
            group=_FIRST_ID,
            extra_groups=[],
        )
    try:
        _start(init, folder)
        yield KubernetesCluster(folder, programs, init.pid)
    finally:
        with contextlib.suppress(subprocess.TimeoutExpired):
            init.communicate(timeout=30)
        init.kill()
        init.wait()
        shutil.rmtree(folder)


def _start(init: subprocess.Popen, folder: Path) -> None:
    process, started = Path(f"/proc/{init.pid}"), folder / "started"

    def has_own_users() -> bool:
        return (process / "uid_map").read_text() != Path("/proc/self/uid_map").read_text()

    with contextlib.suppress(OSError):  # also a timeout; the logs say more
        wait_until(lambda: init.poll() is not None or has_own_users(), START_S, "a user namespace")
        for name in ("uid_map", "gid_map"):
            (process / name).write_text(f"0 {_FIRST_ID} {_ID_COUNT}")
        os.write(init.stdin.fileno(), b"\n")
        wait_until(lambda: init.poll() is not None or started.exists(), START_S, "the cluster")
    if not started.exists():
        logs = [folder / "init.log", *filter(Path.is_file, sorted(folder.glob("logs/*")))]
        last_words = (f"{path.name}: {path.read_text()[-600:]}" for path in logs)
        raise NoClusterError("\n".join(["Kubernetes did not start", *last_words]))


def _path(programs: Path) -> str:
    return f"{programs / 'bin'}:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
