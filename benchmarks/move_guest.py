"""The cases of `benchmarks.move` in which a running guest moves, beside QEMU's own migration."""

import contextlib
import os
import random
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.link.encryption import VARIABLE
from benchmarks.link.report import Row
from benchmarks.link.scenarios import Scenario
from benchmarks.link.site import Site, open_site
from connectors.embedded.host import cache_folder
from streams.move.status import DONE, ENDED
from tests.harness.guest import DISK, KERNEL, NODE, Guest, guest_command, qemu_img

DISK_GIB: Final = {"guest-1": 1, "guest-64": 64, "guest-root": 2}
ENDS: Final = "benchmarks.move_ends"
SOCKET: Final = "qmp.sock"
DATA_BYTES: Final = 32 << 20
POLL_S: Final = 0.01
CLIENT_POLL_S: Final = 0.2
WAIT_S: Final = 3_600.0
WARM_COUNT: Final = 10


def measure_guest(case: str, path: Scenario, folder: Path) -> Iterator[Row]:
    """Yield a row for each rival. `folder` has the certificates."""
    rivals: dict[str, Callable[[Site, Guest, Guest], float]] = {
        "dwcp move": _moved,
        "QEMU": partial(_migrated, copy_mode="background"),
        "QEMU, write-blocking": partial(_migrated, copy_mode="write-blocking"),
    }
    if not (folder / case).exists():
        _make_disk(case, folder / case)
    for rival, carry in rivals.items():
        with open_site(path) as site, _guests(site, case, folder) as (here, there):
            assert site.wan is not None, "a path that is emulated"
            site.environ[VARIABLE] = str(folder / "certs")
            began_s = carry(site, here, there)
            _until(lambda: bool(there.counted))
            assert not there.lost_writes()
            here.kill()
            there.kill()
            wire = sum(way["bytes"] for way in site.wan.counters().values())
            yield {
                "case": case,
                "rival": rival,
                "image_mib": DISK_GIB[case] << 10,
                "target_disk_mib": None,
                "seconds": round(there.events["RESUME"] - began_s, 1),
                "wire_mb": round(wire / 1e6, 1),
                "pause_s": round(there.events["RESUME"] - here.events["STOP"], 2),
                "emulator_too_slow": site.too_slow_packets(),
                "load": round(os.getloadavg()[0], 1),
            }


@contextlib.contextmanager
def _guests(site: Site, case: str, parent: Path) -> Iterator[tuple[Guest, Guest]]:
    assert site.wan is not None, "a path that is emulated"
    with contextlib.ExitStack() as stack:
        ours, theirs = (
            Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent))) for _ in range(2)
        )
        _run("dd", f"if={parent / case}", f"of={ours / DISK}", "bs=1M", "conv=fsync", "status=none")
        qemu_img("create", "-q", "-f", "qcow2", theirs / DISK, DISK_GIB[case] << 30)
        guest_command()  # fetches the kernel, which it could not on the emulated network
        with site.wan.inside("a"):
            here = Guest(ours / SOCKET)
        stack.callback(here.kill)
        with site.wan.inside("b"):
            there = Guest(theirs / SOCKET, is_waiting=True)
        stack.callback(there.kill)
        _until(lambda: len(here.counted) > WARM_COUNT)
        yield here, there


def _make_disk(case: str, path: Path) -> None:
    raw = path.with_suffix(".raw")
    raw.write_bytes(b"" if case == "guest-root" else random.Random(1).randbytes(DATA_BYTES))
    os.truncate(raw, DISK_GIB[case] << 30)
    if case == "guest-root":
        _run("mke2fs", "-q", "-t", "ext4", "-d", _root_tree(), raw)
    qemu_img("convert", "-t", "writeback", "-f", "raw", "-O", "qcow2", raw, path)
    raw.unlink()


def _root_tree() -> Path:
    """Return the files of Debian's base system with a kernel; the first time they are fetched."""
    tree = cache_folder() / "guest-root"
    if not tree.exists():
        tree.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=tree.parent) as name:
            empty_system = ["-o", "Dir::State::status=/dev/null", "-o", f"Dir::Cache={name}"]
            packages = ["?priority(required)", "?priority(important)", KERNEL]
            Path(name, "archives", "partial").mkdir(parents=True)
            download = ["install", "-qq", "--download-only", "--no-install-recommends"]
            _run("apt-get", *download, *empty_system, *packages)
            for package in Path(name).rglob("*.deb"):
                _run("dpkg-deb", "-x", package, Path(name, "tree"))
            Path(name, "tree").rename(tree)
    return tree


def _moved(site: Site, here: Guest, there: Guest) -> float:
    """Return the Unix time of the start, like `_migrated`."""
    with (
        contextlib.closing(site.worker("b", ENDS, "take", site.host, there.folder)),
        contextlib.closing(site.worker("a", ENDS, "give", site.host, here.folder)) as giver,
    ):
        _until(lambda: giver.mark()["link"] == "up")
        began_s = time.time()
        giver.ask("move", SOCKET)
        _until(lambda: giver.mark()["moves"][0]["state"] in ENDED, CLIENT_POLL_S)
        (move,) = giver.mark()["moves"]
    assert move["state"] == DONE, move["reason"]
    return began_s


def _migrated(site: Site, here: Guest, there: Guest, *, copy_mode: str) -> float:
    """Mirror over NBD, and migrate. Our commands reach both monitors without any delay."""
    began_s = time.time()
    server = {"host": site.host, "port": "10809"}
    uri = {"uri": f"tcp:{site.host}:4444"}
    there.ask("nbd-server-start", {"addr": {"type": "inet", "data": server}})
    there.ask("block-export-add", {"type": "nbd", "id": "in", "node-name": NODE, "writable": True})
    there.ask("migrate-incoming", uri)
    export = {"driver": "nbd", "server": {"type": "inet", **server}, "export": NODE}
    here.ask("blockdev-add", {"node-name": "out", "discard": "unmap", **export})
    job = {"job-id": "job", "device": NODE, "target": "out", "sync": "full"}
    here.ask("blockdev-mirror", {"copy-mode": copy_mode, **job})
    _until(lambda: here.ask("query-block-jobs")[0]["ready"])
    waits = {"capability": "pause-before-switchover", "state": copy_mode == "background"}
    here.ask("migrate-set-capabilities", {"capabilities": [waits]})
    here.ask("migrate", uri)
    if waits["state"]:
        _until(lambda: here.ask("query-migrate")["status"] == "pre-switchover")
        here.ask("block-job-cancel", {"device": "job"})
        _until(lambda: not here.ask("query-block-jobs"))
        there.ask("nbd-server-stop")
        here.ask("migrate-continue", {"state": "pre-switchover"})
    return began_s


def _run(*command: str | Path) -> None:
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def _until(is_so: Callable[[], bool], poll_s: float = POLL_S) -> None:
    end_s = time.monotonic() + WAIT_S
    while not is_so():
        assert time.monotonic() < end_s, "the move does not end"
        time.sleep(poll_s)
