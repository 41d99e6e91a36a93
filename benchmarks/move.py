"""How long does an image or a guest take to another region, beside `rsync` and QEMU?

    python -m benchmarks.move [--mib 2048] [--mbit 100] [--rtt 80] [--loss 0.001] [--only CASE]

Emulated path; `dwcp move` as nodes run it, with TLS 1.3; rsync's daemon and the plain copy without
encryption. An image is a third zeros, a third text and a third random bytes. Cases:

changed    5 % of the pages, anywhere, have new random bytes; the target has the old copy
new        a quarter of the size, all of it random bytes, and the target has nothing
empty      a sparse image without data, and the target has nothing; `--mib 204800` is 200 GiB
broken     as `changed`; half-way the path loses everything for 10 s
restarted  as `changed`; half-way the source is killed, started again, and given the same order

A running Linux guest with 128 MiB writes ten times a second. Its disk is qcow2, and the target's is
empty. QEMU mirrors it over NBD, without encryption: in the background, or with each write waiting
for the target, as NovaCron does. `pause_s` is from one QEMU's STOP to the other's RESUME.

guest-1     a disk of 1 GiB with 32 MiB of random bytes
guest-64    the same on 64 GiB
guest-root  an ext4 of 2 GiB with the files of Debian's base system and a kernel

`wire_mb` counts IP bytes both ways, lost packets included. Where the target has an old copy, rsync
is also run with blocks as small as pages. Without `--compress` it sends every zero of an empty
image, so it runs that way only up to 512 MiB. Above 16 GiB, only `dwcp move --skip-holes` runs,
because the others take minutes.
All rivals use the machine's own congestion control. It needs rsync and QEMU.
"""

import argparse
import os
import random
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from benchmarks.link.encryption import VARIABLE, make_certificates
from benchmarks.link.report import Row, console, run_module
from benchmarks.link.scenarios import Scenario
from benchmarks.link.site import Site, Worker, open_site
from benchmarks.move_guest import DISK_GIB, measure_guest
from benchmarks.wan.emulator import LinkShape
from streams.move.images.holes import next_data

ENDS: Final = "benchmarks.move_ends"
IMAGE: Final = "web.img"
PAGE_BYTES: Final = 4_096
PART_BYTES: Final = 1 << 20
CHANGED_SHARE: Final = 0.05
CUT_S: Final = 10.0
POLL_S: Final = 0.05
UNCOMPRESSED_MIB_MAX: Final = 512
HASHED_MIB_MAX: Final = 16 << 10
BLOCK_BYTES: Final = 512  # of `st_blocks`
CASES: Final = ("changed", "new", "empty", "broken", "restarted", *DISK_GIB)


Rival = Callable[[Site, "Images", str], float]  # returns seconds


def main() -> None:
    """Run and report."""
    run_module(__doc__, measure, seconds=0, add_more=_add_options)


def _add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--mib", type=int, default=2_048)
    parser.add_argument("--mbit", type=float, default=100)
    parser.add_argument("--rtt", type=float, default=80, help="milliseconds")
    parser.add_argument("--loss", type=float, default=0.001)
    parser.add_argument("--only", choices=CASES, action="append")
    parser.add_argument("--folder", type=Path, help="of the images; three times their size")


def measure(options: argparse.Namespace) -> list[Row]:
    """Return a row for each case and rival."""
    path = Scenario("", LinkShape(options.mbit, options.rtt, options.loss))
    rows = []
    with tempfile.TemporaryDirectory(prefix="dwcp-move-", dir=options.folder) as name:
        folder = Path(name)
        make_certificates(folder / "certs")
        for case in (options.only or CASES) * options.repeat:
            if case in DISK_GIB:
                for row in measure_guest(case, path, folder):
                    rows.append(row)
                    console.print(str(row), style="dim")
                continue
            images = Images(folder, options.mib << 20, case)
            for rival, carry in _rivals(case, options.mib).items():
                images.reset()
                with open_site(path) as site:
                    site.environ[VARIABLE] = str(folder / "certs")
                    seconds = carry(site, images, case)
                    assert site.wan is not None, "a path that is emulated"
                    wire = sum(way["bytes"] for way in site.wan.counters().values())
                    too_slow = site.too_slow_packets()
                assert _is_same(images.source, images.target), "another image"
                rows.append(
                    {
                        "case": case,
                        "rival": rival,
                        "image_mib": images.source.stat().st_size >> 20,
                        "target_disk_mib": images.target.stat().st_blocks * BLOCK_BYTES >> 20,
                        "seconds": round(seconds, 1),
                        "wire_mb": round(wire / 1e6, 1),
                        "pause_s": None,
                        "emulator_too_slow": too_slow,
                        "load": os.getloadavg()[0],
                    }
                )
                console.print(str(rows[-1]), style="dim")
    return rows


def _rivals(case: str, image_mib: int) -> dict[str, Rival]:
    rivals: dict[str, Rival] = {"dwcp move": _moved}
    if case in ("changed", "new"):
        rivals |= {"rsync": _rsynced, "plain copy": _copied}
    if case == "changed":
        rivals["rsync, 4 KiB blocks"] = _rsync_with(f"--block-size={PAGE_BYTES}")
    if case == "empty":
        skipping = {"dwcp move --skip-holes": _moved_with("--skip-holes")}
        if image_mib > HASHED_MIB_MAX:
            return skipping
        rivals |= skipping
        rivals["rsync --sparse --compress"] = _rsync_with("--sparse", "--compress")
        if image_mib <= UNCOMPRESSED_MIB_MAX:
            rivals["rsync --sparse"] = _rsync_with("--sparse")
    return rivals


def _is_same(source: Path, target: Path) -> bool:
    """Compare two files, without reading where both have a hole."""
    size_bytes, offset = source.stat().st_size, 0
    with source.open("rb") as first, target.open("rb") as second:
        descriptors = first.fileno(), second.fileno()
        while offset < size_bytes:
            offset = min(next_data(descriptor, offset, size_bytes) for descriptor in descriptors)
            if len({os.pread(descriptor, PART_BYTES, offset) for descriptor in descriptors}) > 1:
                return False
            offset += PART_BYTES
    return target.stat().st_size == size_bytes


class Images:
    """The image at the source, and what the target has of it."""

    def __init__(self, folder: Path, size_bytes: int, case: str) -> None:
        is_new = case == "new"
        self.source = folder / "a" / IMAGE
        self.target = folder / "b" / IMAGE
        self._old = None if case in ("new", "empty") else folder / "old"
        for one in (self.source, self.target):
            one.parent.mkdir(exist_ok=True)
        dice = random.Random(1)
        with self.source.open("wb") as file:
            if case == "empty":
                file.truncate(size_bytes)
                return
            for number in range(size_bytes // PART_BYTES // (4 if is_new else 1)):
                file.write(_part(dice, 2 if is_new else number % 3))
        if self._old is not None:
            shutil.copyfile(self.source, self._old)
            with self.source.open("r+b") as file:
                pages = range(size_bytes // PAGE_BYTES)
                for page in sorted(dice.sample(pages, int(len(pages) * CHANGED_SHARE))):
                    file.seek(page * PAGE_BYTES)
                    file.write(dice.randbytes(PAGE_BYTES))

    def reset(self) -> None:
        """Give the target what it had before; nobody writes into that file, so a link will do."""
        self.target.unlink(missing_ok=True)
        if self._old is not None:
            self.target.hardlink_to(self._old)


def _part(dice: random.Random, kind: int) -> bytes:
    if kind == 0:
        return bytes(PART_BYTES)
    if kind == 1:
        lines = (b"%d INFO request %d served\n" % (n, dice.getrandbits(20)) for n in range(40_000))
        return b"".join(lines)[:PART_BYTES]
    return dice.randbytes(PART_BYTES)


def _moved(site: Site, images: Images, case: str, *flags: str) -> float:
    taker = site.worker("b", ENDS, "take", site.host, images.target.parent)

    def start() -> Worker:
        giver = site.worker("a", ENDS, "give", site.host, images.source.parent)
        while giver.mark()["link"] != "up":
            time.sleep(POLL_S)
        return giver

    giver, began_s = start(), time.monotonic()
    giver.ask("move", IMAGE, *flags)
    is_whole = case not in ("broken", "restarted")
    while (move := giver.mark()["moves"][-1])["state"] != "done":
        assert move["state"] not in ("failed", "cancelled"), move["reason"]
        if not is_whole and 2 * move["done_bytes"] > move["size_bytes"]:
            is_whole = True
            if case == "broken":
                _cut(site)
            else:
                giver.close()
                giver = start()
                giver.ask("move", IMAGE)
        time.sleep(POLL_S)
    seconds = time.monotonic() - began_s
    giver.close()
    taker.close()
    return seconds


def _moved_with(*flags: str) -> Rival:
    return lambda site, images, case: _moved(site, images, case, *flags)


def _cut(site: Site) -> None:
    assert site.wan is not None, "a path that is emulated"
    site.wan.cut()
    time.sleep(CUT_S)
    site.wan.heal()


def _rsynced(site: Site, images: Images, _: str, *more: str) -> float:
    config = images.target.parent / "rsyncd.conf"
    folder = images.target.parent
    config.write_text(f"use chroot = no\nuid = 0\ngid = 0\n[b]\npath = {folder}\nread only = no\n")
    port = 8_730
    daemon = ["--daemon", "--no-detach", f"--config={config}", f"--port={port}"]
    with site.command("b", ["rsync", *daemon, f"--address={site.host}"]) as server:
        while not _answers(site, port):
            time.sleep(POLL_S)
        began_s = time.monotonic()
        there = f"rsync://{site.host}:{port}/b/"
        with site.command(
            "a", ["rsync", "--ignore-times", *more, str(images.source), there]
        ) as own:
            assert own.wait() == 0, "rsync failed"
        seconds = time.monotonic() - began_s
        server.kill()
    return seconds


def _rsync_with(*flags: str) -> Rival:
    return lambda site, images, case: _rsynced(site, images, case, *flags)


def _answers(site: Site, port: int) -> bool:
    assert site.wan is not None, "a path that is emulated"
    with site.wan.socket("a") as trial:
        return trial.connect_ex((site.host, port)) == 0


def _copied(site: Site, images: Images, _: str) -> float:
    images.target.unlink(missing_ok=True)
    saver = site.worker("b", ENDS, "save", site.host, images.target)
    began_s = time.monotonic()
    words = [sys.executable, "-m", ENDS, "send", site.host, str(saver.first["port"])]
    with site.command("a", [*words, str(images.source)]):
        saver.ask("wait")
    seconds = time.monotonic() - began_s
    saver.close()
    return seconds


if __name__ == "__main__":
    main()
