"""QEMUs without a system, which start at once, and the movers of two regions around them."""

import importlib
import os
import subprocess
import sys
import tempfile
from unittest import mock

import streams
from streams.move import status
from streams.move.host.qmp import GuestGoneError, monitor
from streams.move.status import MoveOptions, MoveOrder
from tests.harness.guest import QEMU, qemu_img
from tests.harness.links import WAIT_S
from tests.harness.movers import Movers
from tests.harness.waiting import until

DISK_BYTES = 8 << 20
HALT = b"\xf4"  # the whole firmware, so that a running guest takes no CPU time
# From the reset vector: mov ds, ax; inc word [0]; inc ah; and again. It writes 160 pages.
BUSY_FIRMWARE = bytes.fromhex("8ed8 ff060000 fec4 ebf6").ljust(16, HALT).rjust(1 << 16, HALT)


def released_mover(release):
    """Import a release's `Mover`. It runs on today's links."""
    with (
        mock.patch.dict(sys.modules),
        mock.patch.object(streams, "move"),
        mock.patch.object(streams, "__path__", [str(release.root / "streams")]),
    ):
        for name in [name for name in sys.modules if name.startswith("streams.move")]:
            del sys.modules[name]
        return importlib.import_module("streams.move.mover").Mover


def blank(path, start=b""):
    path.write_bytes(start)
    os.truncate(path, DISK_BYTES)
    return path


def filled(path):
    return blank(path, os.urandom(1 << 16))


def qcow2(path, backing=None):
    options = ["-F", "raw", "-b", backing] if backing else []
    command = ["qemu-img", "create", "-q", "-f", "qcow2", *options, path, str(DISK_BYTES)]
    subprocess.run(command, check=True)
    return path


def content(disk):
    """Return what a guest reads."""
    with tempfile.NamedTemporaryFile() as raw:
        qemu_img("convert", "-U", "-O", "raw", disk, raw.name)
        return raw.read()


def converted(raw, image_format="qcow2"):
    path = raw.with_suffix(f".{image_format}")
    qemu_img("convert", "-f", "raw", "-O", image_format, raw, path)
    return path


def drive(file, *options):
    image_format = "qcow2" if str(file).endswith(".qcow2") else "raw"
    return ["-drive", ",".join([f"file={file},if=virtio,format={image_format}", *options])]


class BareGuest:
    """A QEMU with a second monitor, so that a test can ask it while a move does."""

    def __init__(self, socket, options):
        self._own_socket = socket.with_suffix(".test")
        firmware = socket.with_suffix(".rom")
        firmware.write_bytes(HALT * (1 << 16))
        command = [QEMU, "-m", "16", "-bios", firmware, "-nodefaults", "-display", "none"]
        for path in (socket, self._own_socket):
            command += ["-qmp", f"unix:{path},server=on,wait=off"]
        self.process = subprocess.Popen([*command, *options], cwd=socket.parent)

    async def ask(self, command, **arguments):
        async with monitor(self._own_socket) as qemu:
            return await qemu.ask(command, **arguments)

    async def state(self):
        try:
            return (await self.ask("query-status"))["status"]
        except GuestGoneError:
            return "ended"

    async def has_started(self):
        return self.process.poll() is not None or await self.state() != "ended"

    async def reaches(self, state):
        async def is_reached():
            return await self.state() == state

        await until(is_reached, WAIT_S, f"the state {state}")

    async def settings(self):
        """Return what a move must leave as it found it."""
        subjects = ("jobs", "block-exports", "migrate-capabilities", "migrate-parameters")
        nodes = {
            node["node-name"]: node.get("dirty-bitmaps")
            for node in await self.ask("query-named-block-nodes")
        }
        changing = {"image": None, "active": None}
        disks = [device["inserted"] | changing for device in await self.ask("query-block")]
        return [nodes, disks, *[await self.ask(f"query-{subject}") for subject in subjects]]

    async def serve_nbd(self, socket):
        await self.ask("nbd-server-start", addr={"type": "unix", "data": {"path": str(socket)}})

    async def write(self, offset, byte, length=512):
        """Fill a part of its first disk."""
        for command in (f"write -q -P {byte} {offset} {length}", "flush"):
            line = {"command-line": f'qemu-io virtio0 "{command}"'}
            await self.ask("human-monitor-command", **line)


class Hosts(Movers):
    """Two regions, and a folder outside both `move.folder`."""

    def __init__(self, folder):
        super().__init__(folder)
        self.outside = folder
        self.here.mkdir()
        self.there.mkdir()
        self._guests = []

    async def qemu(self, socket, *options):
        guest = BareGuest(socket, options)
        self._guests.append(guest)
        await until(guest.has_started, WAIT_S, "QEMU's monitor")
        return guest

    async def pair(self, ours=None, theirs=None, name="web.qmp"):
        """Start a guest and the QEMU that waits for it, by default each on its `web.img`."""
        ours = ours or drive(filled(self.here / "web.img"))
        theirs = theirs or drive(blank(self.there / "web.img"))
        self.order = MoveOrder("web.qmp", "iad", target_path=name)
        self.guest = await self.qemu(self.here / "web.qmp", *ours)
        self.waiting = await self.qemu(self.there / name, *theirs, "-incoming", "defer")

    async def move_guest(self, **options):
        """Order the move, or follow the one under way, which may end as soon as it has a link."""
        arguments = [self.order, MoveOptions(**options)] if options else [self.order]
        is_under_way = any(move["state"] not in status.ENDED for move in self.source.to_json())
        move = self.source.start(*arguments) if is_under_way else None
        async with self.linked():
            move = move or self.source.start(*arguments)
            await self.ended(move)
        return move

    async def close(self):
        for guest in self._guests:
            guest.process.kill()
            guest.process.wait()
        await super().close()
