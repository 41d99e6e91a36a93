"""A virtual machine that counts aloud and on its disk: Debian's Linux, or a boot sector."""

import contextlib
import gzip
import hashlib
import json
import shutil
import socket
import stat
import subprocess
import tempfile
import threading
import time
from collections import deque
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from connectors.embedded.host import cache_folder

QEMU: Final = "qemu-system-x86_64"
DISK: Final = "disk.qcow2"
NODE: Final = "migdisk"
DISK_BYTES: Final = 128 << 20
# No multiple of 256 KiB: there QEMU before 9.0 misses writes of an emulated CPU while it migrates.
MEMORY: Final = "131080k"
KERNEL: Final = "linux-image-cloud-amd64"
_INIT: Final = b"""#!/bin/busybox sh
/bin/busybox mount -t tmpfs none /tmp
/bin/busybox mount -t devtmpfs none /dev
for module in _ring "" _pci_legacy_dev _pci_modern_dev _pci _blk; do
  /bin/busybox insmod /virtio$module.ko
done
n=0
while true; do
  n=$((n + 1))
  echo "count $n"
  /bin/busybox head -c 65536 /dev/urandom > /tmp/memory$((n % 60))
  echo "$n" | /bin/busybox dd of=/dev/vda seek=$n conv=notrunc,fsync 2>/dev/null
  /bin/busybox usleep 100000
done
"""
# The same in real mode, for next to no CPU time. Its text is at 7c40, and its packet at 7c50.
_COUNTER: Final = bytes.fromhex(
    "31c0 8ed8 fc"  # ds = 0; cld
    "bb4c7c"  # loop: bx = behind the last digit
    "4b fe07 803f3a 7505 c60730 ebf3"  # increment the digits, with carry
    "be407c b90d00 baf803 f36e"  # write the text to the serial port
    "66ff06587c"  # increment the sector's number
    "be507c b80043 b280 cd13"  # write the digits to that sector
    "fb f4 ebd2"  # wait for the timer, and loop
)
_PACKET: Final = bytes.fromhex("1000 0100 467c0000")  # its size; one sector; from the digits on
_TEXT: Final = b"count 000000\n".ljust(16, b"\0")
BOOT_SECTOR: Final = (_COUNTER.ljust(64, b"\0") + _TEXT + _PACKET).ljust(510, b"\0") + b"\x55\xaa"


def why_missing() -> str | None:
    """Say what keeps guests from running here; None when nothing does."""
    for program, package in ((QEMU, "qemu-system-x86"), ("apt-get", "apt"), ("dpkg-deb", "dpkg")):
        if shutil.which(program) is None:
            return f"a guest needs {program}: Debian's package {package}"
    return None


def qemu_img(*arguments: object) -> None:
    subprocess.run([shutil.which("qemu-img"), *map(str, arguments)], check=True)


def guest_command(*more: str, is_linux: bool = True) -> list[str]:
    """Return the command of a guest that counts on its serial console: our standard output."""
    machine = ["-accel", "tcg", "-m", MEMORY, "-nodefaults", "-no-user-config", "-display", "none"]
    if not is_linux:
        return [QEMU, *machine, "-serial", "stdio", *more]
    kernel, initrd = _files()
    boot = ["-kernel", str(kernel), "-initrd", str(initrd), "-append", "console=ttyS0 quiet"]
    return [QEMU, *machine, *boot, "-serial", "stdio", *more]


class Guest:
    """A running one, with its disk and devices as NovaCron lays them out.

    Args:
        monitor: The socket of its monitor.
        is_waiting: Whether it is the target of a move.
        is_linux: Otherwise its disk must begin with `BOOT_SECTOR`.

    Attributes:
        folder: Of the socket.
        disk: On which it writes each number, in a sector of its own. Made if it is missing.
        events: Unix time of the last QMP event of each name, up to the last `ask` or `kill`.
        counted: When it said each number; monotonic seconds.
        other_lines: The end of what else it said, such as a kernel panic.
    """

    def __init__(self, monitor: Path, *, is_waiting: bool = False, is_linux: bool = True) -> None:
        self.is_linux = is_linux
        self.folder = monitor.parent
        self.folder.mkdir(parents=True, exist_ok=True)
        self.disk = self.folder / DISK
        if not self.disk.exists():
            qemu_img("create", "-q", "-f", "qcow2", self.disk, DISK_BYTES)
        ours, theirs = socket.socketpair()  # a second monitor, because a move holds the first
        more = ["-incoming", "defer"] if is_waiting else []
        more += ["-chardev", f"socket,id=own,fd={theirs.fileno()}", "-mon", "own,mode=control"]
        more += [
            "-blockdev",
            f"node-name={NODE},driver=qcow2,file.driver=file,file.filename={self.disk}",
        ]
        more += ["-device", f"virtio-blk-pci,drive={NODE}"]
        more += ["-device", "virtio-balloon-pci", "-device", "virtio-rng-pci"]
        command = guest_command(
            "-qmp", f"unix:{monitor},server=on,wait=off", *more, is_linux=is_linux
        )
        self.process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
            pass_fds=[theirs.fileno()],
        )
        with ours, theirs:
            self._monitor = ours.makefile("rwb")
        self.events: dict[str, float] = {}
        self.counted: dict[int, float] = {}
        self.other_lines: deque[str] = deque(maxlen=60)
        self._listening = threading.Thread(target=self._listen, daemon=True)
        self._listening.start()
        self.ask("qmp_capabilities")

    def ask(self, command: str, arguments: Mapping[str, Any] | None = None) -> Any:
        """Run a QMP command."""
        self._monitor.write(json.dumps({"execute": command, "arguments": arguments or {}}).encode())
        self._monitor.flush()
        while "return" not in (found := self._parse(self._monitor.readline())):
            assert "error" not in found, found
        return found["return"]

    def lost_writes(self) -> list[int]:
        """Return the numbers before its last that its disk lacks, from 1 on."""
        end = max(self.counted)
        with tempfile.NamedTemporaryFile() as raw:
            qemu_img(
                "dd", "-U", "bs=64k", f"count={end // 128 + 1}", f"if={self.disk}", f"of={raw.name}"
            )
            content = raw.read()
        sectors = {n: content[n * 512 : (n + 1) * 512].lstrip(b"0") for n in range(1, end)}
        return [n for n, sector in sectors.items() if not sector.startswith(b"%d\n" % n)]

    @property
    def last_s(self) -> float:
        """When it was last heard; 0: never."""
        return max(self.counted.values(), default=0.0)

    def kill(self) -> None:
        """End it from outside."""
        self.process.kill()
        self.process.wait()
        self._listening.join()
        with contextlib.suppress(ValueError, ConnectionError), self._monitor:  # it may be closed
            for line in self._monitor:
                self._parse(line)

    def _parse(self, line: bytes) -> Any:
        found = json.loads(line)
        if at := found.get("timestamp"):
            self.events[found["event"]] = at["seconds"] + at["microseconds"] / 1e6
        return found

    def _listen(self) -> None:
        assert self.process.stdout is not None
        with self.process.stdout as lines:
            for line in lines:
                word, _, number = line.strip().partition(" ")
                is_whole = line.endswith("\n")  # a move may cut a number in two
                if word == "count" and number.isdigit() and is_whole:
                    self.counted[int(number)] = time.monotonic()
                else:
                    self.other_lines.append(line)


def _files() -> tuple[Path, Path]:
    """Return kernel and initial file system; the first time they are fetched."""
    folder = cache_folder() / f"guest-{hashlib.sha256(_INIT).hexdigest()[:16]}"
    if not folder.exists():
        folder.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=folder.parent) as name:
            made = Path(name) / "made"
            made.mkdir()
            _fetch(Path(name))
            (kernel,) = Path(name).glob("boot/vmlinuz-*")
            kernel.rename(made / "kernel")
            programs = {"init": _INIT, "bin/busybox": (Path(name) / "bin/busybox").read_bytes()}
            drivers = {one.name: one.read_bytes() for one in Path(name).rglob("virtio*.ko")}
            (made / "initrd").write_bytes(gzip.compress(_archive(programs | drivers)))
            made.rename(folder)
    return folder / "kernel", folder / "initrd"


def _fetch(folder: Path) -> None:
    """Unpack the two packages into a folder."""

    def run(*command: str) -> str:
        return subprocess.run(
            command, cwd=folder, check=True, capture_output=True, text=True
        ).stdout

    depends = run("apt-cache", "depends", "--important", KERNEL)
    (image,) = [line.split()[-1] for line in depends.splitlines() if "Depends: linux-" in line]
    run("apt-get", "download", "-q", image, "busybox-static")
    for package in folder.glob("*.deb"):
        run("dpkg-deb", "-x", str(package), ".")


def _archive(contents: Mapping[str, bytes]) -> bytes:
    """Return an initial file system with these files, in the format `newc` of cpio."""
    folder, program = stat.S_IFDIR | 0o755, stat.S_IFREG | 0o755
    files = [(name, folder, 0, 0, b"") for name in ("bin", "dev", "tmp")]
    files += [("dev/console", stat.S_IFCHR | 0o600, 5, 1, b"")]
    files += [(name, program, 0, 0, content) for name, content in contents.items()]
    files += [("TRAILER!!!", 0, 0, 0, b"")]
    parts = []
    for number, (name, mode, major, minor, content) in enumerate(files, start=1):
        fields = (number, mode, 0, 0, 1, 0, len(content), 0, 0, major, minor, len(name) + 1, 0)
        head = b"070701" + b"".join(b"%08X" % field for field in fields) + name.encode() + b"\0"
        parts += [head, bytes(-len(head) % 4), content, bytes(-len(content) % 4)]
    return b"".join(parts)
