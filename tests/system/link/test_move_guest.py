"""A move writes only the waiting guest's disks, keeps the run state, and ends. With real QEMU."""

import asyncio
import itertools
import json
import os
import shutil
import signal
import tempfile
from dataclasses import replace
from pathlib import Path
from unittest import mock

import psutil
import pytest
import uvloop

from connectors.embedded.host import free_port
from streams.move import status
from streams.move.host import qmp
from streams.move.host.job_reader import JobReader
from streams.move.images.sending import SendingMove
from streams.move.link.session import MoveLink
from streams.move.link.tunnel import Tunnel
from streams.move.model import convergence
from streams.move.model.disks import plan_steps
from streams.move.model.phases import Phase
from streams.move.mover import Mover
from streams.move.source import throttle
from streams.move.source.disk_sender import DiskSender
from streams.move.source.route import Route
from streams.move.source.shared_disks import SharedDisks
from streams.move.source.views import remove_views
from streams.move.status import MoveOrder
from streams.move.target.disk_writer import DiskWriter
from tests.harness.bare_guests import (
    BUSY_FIRMWARE,
    DISK_BYTES,
    Hosts,
    blank,
    content,
    converted,
    drive,
    filled,
    qcow2,
    qemu_img,
    released_mover,
)
from tests.harness.guest import BOOT_SECTOR, QEMU
from tests.harness.links import WAIT_S
from tests.harness.releases import PREVIOUS, cached_release
from tests.harness.waiting import pause_s, until

pytestmark = pytest.mark.skipif(
    not (shutil.which(QEMU) and shutil.which("qemu-img")),
    reason="a guest needs Debian's packages qemu-system-x86 and qemu-utils",
)

LONG = pytest.mark.long("the tests of this file that lack the mark")


ANY_READING = pytest.mark.parametrize(
    ("image_format", "serves"), [("raw", False), ("qcow2", False), ("qcow2", True)]
)
KEEP = "keep the source's disk"
UNSAMPLED = 77 << 16
READ_ONLY = "readonly=on"
EXTRA_DEVICE = ["-device", "virtio-rng"]


@pytest.fixture(scope="module")
def older_mover():
    return released_mover(cached_release(PREVIOUS))


@pytest.fixture
async def hosts():
    with tempfile.TemporaryDirectory(prefix="guest-") as name:  # sockets have short paths
        made = Hosts(Path(name))
        yield made
        await made.close()


@pytest.fixture
def midway(monkeypatch):
    """Map a point of the move to what happens there."""
    actions = {}

    def before(owner, method, points):
        original = getattr(owner, method)

        async def act_and_go_on(*arguments, **keywords):
            if action := actions.pop(next(points, None), None):
                await action()
            return await original(*arguments, **keywords)

        monkeypatch.setattr(owner, method, act_and_go_on)

    before(SendingMove, "_send_extent", iter(["first write", "copied"]))  # an image has two
    before(DiskSender, "write", iter(["first write"]))
    before(Route, "settle_disks", iter(["copied"]))
    before(Route, "send_memory", iter(["memory"]))
    before(Route, "finish_disks", iter(["paused"]))
    before(qmp.Monitor, "ended_migration", iter(["sent"]))
    before(Route, "finish", iter(["migrated"]))
    return actions


async def arrives(hosts, state="running"):
    move = await hosts.move_guest()
    assert (move.state, move.reason) == (status.DONE, ""), move.reason
    assert await hosts.waiting.state() == state
    await hosts.guest.reaches("ended")
    return move


async def fails(hosts, reason, state="running"):
    move = await hosts.move_guest()
    assert move.state == status.FAILED, move.warnings
    assert reason in move.reason
    await hosts.guest.reaches(state)
    assert await hosts.waiting.state() != "running"


async def is_refused(hosts, reason):
    images = {path: path.read_bytes() for path in hosts.outside.rglob("*.img")}
    migration = await hosts.waiting.ask("query-migrate")
    await fails(hosts, reason, await hosts.guest.state())
    assert [path for path in images if path.read_bytes() != images[path]] == []
    assert await hosts.waiting.state() == "inmigrate"
    assert await hosts.waiting.ask("query-migrate") == migration


async def migrate_by_hand(guest):
    plain = {"capability": "pause-before-switchover", "state": False}
    await guest.ask("migrate-set-capabilities", capabilities=[plain])
    await guest.ask("migrate", uri="exec:sleep 0.3; cat > /dev/null")
    await guest.reaches("postmigrate")


def are_equal(one, other):
    return one.read_bytes() == other.read_bytes()


async def test_a_guest_arrives_with_its_last_write(hosts, midway):
    await hosts.pair(theirs=drive(blank(hosts.there / "web.img").name), name="web2.qmp")
    midway["copied"] = lambda: hosts.guest.write(0, 7)
    await arrives(hosts)
    assert are_equal(hosts.here / "web.img", hosts.there / "web.img")


async def test_another_guest_s_disk_of_the_same_name_is_left_alone(hosts):
    resident = filled(hosts.there / "web.img")
    written_ns = resident.stat().st_mtime_ns
    await hosts.qemu(hosts.there / "web.qmp", *drive(resident))
    await hosts.pair(theirs=drive(blank(hosts.there / "web2.img")), name="web2.qmp")
    await arrives(hosts)
    assert are_equal(hosts.here / "web.img", hosts.there / "web2.img")
    assert resident.stat().st_mtime_ns == written_ns


@LONG
async def test_disks_are_paired_by_device(hosts):
    ours = [filled(hosts.here / name) for name in ("a.img", "b.img")]
    theirs = [blank(hosts.there / name) for name in ("b.img", "a.img")]
    await hosts.pair(drive(ours[0]) + drive(ours[1]), drive(theirs[0]) + drive(theirs[1]))
    await arrives(hosts)
    assert all(map(are_equal, ours, theirs))


@pytest.mark.parametrize("use", ["hard link", "symlink", "backing file", "no locks", "unseen"])
@LONG
async def test_a_file_that_another_guest_uses_is_not_written(hosts, use, monkeypatch):
    await hosts.pair()
    disk = hosts.there / "web.img"
    alias = hosts.outside / "alias.img"
    (os.symlink if use == "symlink" else os.link)(disk, alias)
    if use == "backing file":
        alias = qcow2(hosts.outside / "overlay.qcow2", disk)
    if use == "unseen":  # as on another host
        monkeypatch.setattr("streams.move.host.locks.qemus_using", lambda _: set())
    locking = "file.locking=off" if use == "no locks" else "file.locking=on"
    await hosts.qemu(hosts.there / "other.qmp", *drive(alias, locking))
    await is_refused(hosts, "is in use")


@LONG
async def test_no_guest_can_open_a_disk_while_it_arrives(hosts, midway):
    async def start_another():
        other = await hosts.qemu(hosts.there / "other.qmp", *drive(hosts.there / "web.img"))
        states.append(await other.state())

    states = []
    await hosts.pair()
    midway["copied"] = start_another
    await arrives(hosts)
    assert states == ["ended"]


@LONG
async def test_a_disk_that_was_replaced_under_the_waiting_qemu_is_refused(hosts):
    await hosts.pair()
    blank(hosts.there / "new.img").replace(hosts.there / "web.img")
    await is_refused(hosts, "replaced")


@LONG
async def test_a_file_in_both_folders_is_not_written(hosts, midway):
    disk = filled(hosts.here / "web.img")
    os.link(disk, hosts.there / "web.img")
    await hosts.pair(drive(disk), drive(hosts.there / "web.img"))

    async def note_state():
        states.append(await hosts.guest.state())

    states = []
    midway["first write"] = note_state
    await arrives(hosts)
    assert "running" not in states


@pytest.mark.parametrize(("make", "suffix"), [(blank, "img"), (qcow2, "qcow2")])
async def test_a_disk_that_is_neither_copied_nor_shared_is_refused(hosts, make, suffix):
    await hosts.pair(*(drive(make(hosts.outside / f"{name}.{suffix}")) for name in "ab"))
    await hosts.guest.write(0, 7)
    await is_refused(hosts, "shared")


async def test_shared_storage_outside_the_folder_works(hosts):
    disk = qcow2(hosts.outside / "web.qcow2", filled(hosts.outside / "base.img"))
    await hosts.pair(drive(disk), drive(disk))
    await arrives(hosts)


@pytest.mark.parametrize("passes_locks", [True, False])
@LONG
async def test_two_hosts_write_no_file_that_they_share(hosts, midway, monkeypatch, passes_locks):
    def as_other_host(ours, theirs):
        facts = theirs.disks[0].images[0].facts
        facts.identity = "another host"
        facts.is_local = False
        return plan_steps(ours, theirs)

    async def note_state():
        states.append(await hosts.guest.state())

    monkeypatch.setattr("streams.move.source.agreement.plan_steps", as_other_host)
    monkeypatch.setattr("streams.move.host.locks.qemus_using", lambda _: set())
    if not passes_locks:
        monkeypatch.setattr("streams.move.host.locks.find_lock", lambda *_: None)
    os.link(filled(hosts.here / "web.img"), hosts.there / "web.img")
    locking = "file.locking=on" if passes_locks else "file.locking=off"
    await hosts.pair(*(drive(end / "web.img", locking) for end in (hosts.here, hosts.there)))
    states = []
    midway["first write"] = note_state
    await arrives(hosts)
    assert states == ([] if passes_locks else ["finish-migrate"])


@pytest.mark.parametrize("is_written", [False, True])
@LONG
async def test_a_copy_outside_the_folder_serves_only_while_it_is_equal(hosts, midway, is_written):
    ours = filled(hosts.outside / "a.img")
    theirs = shutil.copy2(ours, hosts.outside / "b.img")
    await hosts.pair(
        drive(ours) + drive(filled(hosts.here / "web.img")),
        drive(theirs) + drive(blank(hosts.there / "web.img")),
    )
    if is_written:
        midway["first write"] = lambda: hosts.guest.write(DISK_BYTES - 8192, 7)
    await (fails(hosts, "shared") if is_written else arrives(hosts))


@pytest.mark.parametrize("export", ["virtio0", "virtio1"])
@LONG
async def test_an_nbd_disk_must_be_the_same_export(hosts, export):
    disks = [*drive(filled(hosts.outside / "a.img"), "if=none,id=virtio0")]
    disks += drive(blank(hosts.outside / "b.img"), "if=none,id=virtio1")
    server = await hosts.qemu(hosts.outside / "nbd.qmp", *disks)
    socket = hosts.outside / "nbd"
    await server.ask("nbd-server-start", addr={"type": "unix", "data": {"path": str(socket)}})
    for device in ("virtio0", "virtio1"):
        await server.ask("nbd-server-add", device=device, writable=True)
    await hosts.pair(
        *(drive(f"nbd+unix:///{name}?socket={socket}") for name in ("virtio0", export))
    )
    await (arrives(hosts) if export == "virtio0" else is_refused(hosts, "same address"))


@LONG
async def test_a_read_only_disk_does_not_arrive_empty(hosts):
    ours = filled(hosts.here / "cd.img")
    theirs = blank(hosts.there / "cd.img")
    await hosts.pair(drive(ours, READ_ONLY), drive(theirs, READ_ONLY))
    await arrives(hosts)
    assert are_equal(ours, theirs)


@LONG
async def test_an_equal_read_only_disk_may_serve_other_guests(hosts):
    ours = filled(hosts.here / "cd.img")
    theirs = shutil.copy(ours, hosts.there)
    await hosts.qemu(hosts.there / "other.qmp", *drive(theirs, READ_ONLY))
    await hosts.pair(drive(ours, READ_ONLY), drive(theirs, READ_ONLY))
    await arrives(hosts)


@pytest.mark.parametrize(
    ("is_in_folder", "size_bytes"), [(False, DISK_BYTES), (True, DISK_BYTES // 2)]
)
@LONG
async def test_a_regenerated_seed_image_gets_a_warning(hosts, is_in_folder, size_bytes):
    ours = filled(hosts.here / "seed.img")
    theirs = filled((hosts.there if is_in_folder else hosts.outside) / "seed.img")
    os.truncate(theirs, size_bytes)
    before = theirs.read_bytes()
    await hosts.pair(drive(ours, READ_ONLY), drive(theirs, READ_ONLY))
    (warning,) = (await arrives(hosts)).warnings
    assert "differs" in warning
    assert theirs.read_bytes() == before


@pytest.mark.parametrize(("make", "name"), [(blank, "b.img"), (qcow2, "b.qcow2")])
@LONG
async def test_an_empty_read_only_disk_that_is_not_copied_is_refused(hosts, make, name):
    ours = filled(hosts.outside / "a.img")
    await hosts.pair(drive(ours, READ_ONLY), drive(make(hosts.outside / name), READ_ONLY))
    await is_refused(hosts, "shared")


@LONG
async def test_another_backing_file_is_refused(hosts):
    filled(hosts.here / "base.img")
    filled(hosts.there / "base.img")
    os.link(qcow2(hosts.here / "web.qcow2", "base.img"), hosts.there / "web.qcow2")
    await hosts.pair(drive(hosts.here / "web.qcow2"), drive(hosts.there / "web.qcow2"))
    await is_refused(hosts, "base.img")


@LONG
async def test_another_memory_size_is_refused(hosts):
    await hosts.pair(theirs=[*drive(blank(hosts.there / "web.img")), "-m", "32"])
    await hosts.guest.ask("stop")
    await is_refused(hosts, "-m")


async def test_a_paused_guest_is_not_started(hosts):
    await hosts.pair()
    await hosts.guest.ask("stop")
    await arrives(hosts, "paused")


@LONG
async def test_a_guest_paused_midway_stays_paused_holds_its_disk_and_moves_back(hosts, midway):
    await hosts.pair()
    midway["copied"] = lambda: hosts.guest.ask("stop")
    await arrives(hosts, "paused")
    other = await hosts.qemu(hosts.there / "other.qmp", *drive(hosts.there / "web.img"))
    assert await other.state() == "ended"

    hosts.source = Mover(hosts.there, ["iad"])
    hosts.target = Mover(hosts.here, ["ams"])
    hosts.guest.process.wait()
    hosts.guest = hosts.waiting
    options = [*drive(hosts.here / "web.img"), "-incoming", "defer"]
    hosts.waiting = await hosts.qemu(hosts.here / "web.qmp", *options)
    await arrives(hosts, "paused")
    await hosts.waiting.ask("cont")


@LONG
async def test_a_paused_guest_stays_paused_if_no_qemu_waits(hosts):
    await hosts.pair()
    await hosts.guest.ask("stop")
    hosts.order = hosts.order._replace(target_path="absent.qmp")
    await is_refused(hosts, "no QEMU listens")


@LONG
async def test_a_guest_that_qemu_has_migrated_is_not_started_again(hosts):
    await hosts.pair()
    await hosts.guest.ask("migrate", uri="exec:cat > /dev/null")
    await hosts.guest.reaches("postmigrate")
    await is_refused(hosts, "postmigrate")


@LONG
async def test_a_paused_guest_stays_paused_if_both_nodes_restart_at_the_handover(hosts):
    def send_but_go(link, move_id, kind, **fields):
        return 0 if kind == "go" else send(link, move_id, kind, **fields)

    send = MoveLink.send
    await hosts.pair()
    await hosts.guest.ask("stop")
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(MoveLink, "send", send_but_go)
        patched.setattr("streams.move.source.departure.HANDOVER_S", 0.1)
        async with hosts.linked():
            move = hosts.source.start(hosts.order)
            await until(lambda: move.is_in_doubt, WAIT_S, "an unanswered handover")
            await hosts.source.close()
    hosts.target = Mover(hosts.there, ["ams"])
    hosts.source = Mover(hosts.here, ["iad"])
    hosts.source.resume()
    async with hosts.linked():
        await hosts.guest.reaches("ended")
    assert await hosts.waiting.state() == "paused"


@pytest.mark.parametrize(("before", "after"), [("paused", "paused"), ("postmigrate", "running")])
async def test_a_restart_undoes_the_move_in_a_released_note(hosts, before, after):
    guest = await hosts.qemu(hosts.here / "web.qmp")
    await (guest.ask("stop") if before == "paused" else guest.ask("migrate", uri="exec:wc -c"))
    await guest.reaches(before)
    note = hosts.here / ".dwcp-guests" / "1f0c"
    note.parent.mkdir()
    note.write_text(json.dumps({"order": ["web.qmp", "iad", "", ""], "is_given": False}))
    hosts.source.resume()
    await until(lambda: not note.exists(), WAIT_S, "the move's end")
    assert await guest.state() == after


@pytest.mark.parametrize("state", ["running", "paused", "migrated by hand"])
@LONG
async def test_a_restart_during_the_pause_starts_only_a_guest_that_it_stopped(hosts, midway, state):
    async def crash():
        raise OSError("killed")

    await hosts.pair()
    if state == "paused":
        await hosts.guest.ask("stop")
    midway["migrated"] = crash
    with mock.patch.object(Mover, "_undo"):
        await hosts.move_guest()
    (note,) = (hosts.here / ".dwcp-guests").iterdir()
    if state == "migrated by hand":
        await hosts.guest.ask("cont")
        await migrate_by_hand(hosts.guest)
    await hosts.source.close()
    hosts.source = Mover(hosts.here, ["iad"])
    hosts.source.resume()
    await until(lambda: not note.exists(), WAIT_S, "the move's end")
    assert await hosts.guest.state() == ("running" if state == "running" else "postmigrate")


@LONG
async def test_a_restart_does_not_take_a_later_migration_for_one_that_broke_off(hosts):
    await hosts.pair()
    with (
        mock.patch.object(Mover, "_undo"),
        mock.patch("streams.move.source.memory._read_block", side_effect=OSError("killed")),
    ):
        await hosts.move_guest()
    async with qmp.monitor(hosts.here / "web.qmp") as qemu:
        await qemu.ask("migrate_cancel")  # its memory may have fitted into the socket's buffer
        await qemu.ended_migration()
        await qemu.ask("cont")
    await migrate_by_hand(hosts.guest)
    (note,) = (hosts.here / ".dwcp-guests").iterdir()
    await hosts.source.close()
    hosts.source = Mover(hosts.here, ["iad"])
    hosts.source.resume()
    await until(lambda: not note.exists(), WAIT_S, "the move's end")
    assert await hosts.guest.state() == "postmigrate"


def test_a_guest_that_the_target_cannot_load_continues():
    async def move(folder):
        hosts = Hosts(folder)
        try:
            await hosts.pair([*drive(filled(hosts.here / "web.img")), *EXTRA_DEVICE])
            capabilities = await hosts.guest.ask("query-migrate-capabilities")
            await fails(hosts, "same options")
            assert await hosts.guest.ask("query-migrate-capabilities") == capabilities
        finally:
            await hosts.close()

    with tempfile.TemporaryDirectory(prefix="guest-") as name:
        uvloop.run(move(Path(name)))  # as in a node: it has other errors for a closed socket


@LONG
async def test_a_paused_guest_that_the_target_cannot_load_is_not_started(hosts):
    await hosts.pair([*drive(filled(hosts.here / "web.img")), *EXTRA_DEVICE])
    await hosts.guest.ask("stop")
    assert (await hosts.move_guest()).state == status.FAILED
    assert await hosts.guest.state() in ("paused", "postmigrate")


@LONG
async def test_a_migration_that_cannot_connect_ends_with_qemu_s_reason(hosts, monkeypatch):
    async def unlink_and_ask(qemu, command, **arguments):
        if command == "migrate":
            (hosts.here / ".web.qmp.out").unlink()
        return await ask(qemu, command, **arguments)

    ask = qmp.Monitor.ask
    await hosts.pair()
    monkeypatch.setattr(qmp.Monitor, "ask", unlink_and_ask)
    await fails(hosts, "Failed to connect")


@LONG
async def test_a_slow_node_reads_the_stream_that_blocks_qemu_s_monitor(hosts, monkeypatch):
    async def ask_and_lag(qemu, command, **arguments):
        answer = await ask(qemu, command, **arguments)
        if command == "migrate":
            await pause_s(0.5)
        return answer

    ask = qmp.Monitor.ask
    await hosts.pair()
    monkeypatch.setattr(qmp.Monitor, "ask", ask_and_lag)
    await arrives(hosts)


@LONG
async def test_a_busy_monitor_ends_the_move(hosts, monkeypatch):
    await hosts.pair()
    async with qmp.monitor(hosts.here / "web.qmp"):
        monkeypatch.setattr(qmp, "ANSWER_S", 0.1)
        move = await hosts.move_guest()
    assert "another program" in move.reason


@LONG
async def test_a_guest_is_resumed_once_its_monitor_answers_again(hosts, midway, monkeypatch):
    async def freeze_and_fail():
        monkeypatch.setattr(qmp, "ANSWER_S", 0.1)
        hosts.guest.process.send_signal(signal.SIGSTOP)
        raise OSError("a bad sector")

    await hosts.pair()
    midway["migrated"] = freeze_and_fail
    assert "once its monitor answers" in (await hosts.move_guest()).reason
    assert "still being undone" in (await hosts.move_guest()).reason
    monkeypatch.undo()
    hosts.guest.process.send_signal(signal.SIGCONT)
    await hosts.guest.reaches("running")


@pytest.mark.parametrize("when", ["before", "midway", "waiting"])
async def test_an_image_does_not_replace_a_guest_s_disk(hosts, midway, when):
    filled(hosts.here / "web.img")
    disk = blank(hosts.there / "web.img")
    options = ["-incoming", "defer"] if when == "waiting" else []
    midway["copied"] = lambda: hosts.qemu(hosts.there / "web.qmp", *drive(disk), *options)
    if when != "midway":
        await midway.pop("copied")()
    async with hosts.linked():
        move = await hosts.move("web.img")
    assert "is in use" in move.reason
    assert disk.stat().st_blocks == 0


@LONG
async def test_an_image_s_missing_backing_file_and_its_writer_are_named(hosts):
    filled(hosts.here / "base.img")
    overlay = qcow2(hosts.here / "web.qcow2", "base.img")
    async with hosts.linked():
        assert "base.img" in (await hosts.move("web.qcow2")).warnings[0]
        await hosts.move("base.img")
        assert (await hosts.move("web.qcow2")).warnings == []
        await hosts.qemu(hosts.here / "web.qmp", *drive(overlay))
        assert "open for writing" in (await hosts.move("web.qcow2")).warnings[0]


async def test_disks_of_any_format_arrive_with_what_their_backing_files_hold(hosts, midway):
    ours = [
        qcow2(hosts.here / "a.qcow2", filled(hosts.outside / "base.img")),
        converted(filled(hosts.outside / "b.img"), "qed"),
        converted(filled(hosts.here / "c.img")),
    ]
    theirs = [
        qcow2(hosts.there / "a.qcow2"),
        blank(hosts.there / "b.img"),
        qcow2(hosts.there / "c.qcow2"),
    ]
    await hosts.pair(
        drive(ours[0]) + drive(ours[1], "format=qed") + drive(ours[2], READ_ONLY),
        drive(theirs[0]) + drive(theirs[1]) + drive(theirs[2], READ_ONLY),
    )
    before = await hosts.waiting.settings()
    midway["paused"] = lambda: hosts.guest.write(DISK_BYTES - 512, 7)
    move = await arrives(hosts)
    assert move.pause_s > 0
    assert (move.phase, move.done_bytes) == (Phase.ARRIVED, move.size_bytes)
    assert content(theirs[0]).endswith(b"\7" * 512)
    assert [*map(content, ours)] == [*map(content, theirs)]
    assert theirs[1].stat().st_blocks * 512 < DISK_BYTES // 8
    assert await hosts.waiting.settings() == before
    seen = hosts.outside / "seen.img"  # QEMU must not keep the tables of the empty read-only disk
    await hosts.waiting.ask(
        "drive-backup", device="virtio2", target=str(seen), sync="full", format="raw"
    )
    await until(lambda: seen.read_bytes() == content(ours[2]), WAIT_S, "the guest's view")


async def test_a_guest_with_novacron_s_layout_arrives(hosts):
    def options(disk):
        variables = blank(disk.with_name("efivars.fd"))
        os.truncate(variables, 1 << 16)
        return [
            *("-object", "iothread,id=iothread0"),
            *("-blockdev", f"node-name=migdisk,driver=qcow2,file.driver=file,file.filename={disk}"),
            *("-device", "virtio-blk-pci,drive=migdisk,iothread=iothread0"),
            *("-drive", f"if=pflash,format=raw,file={disk.with_name('web.rom')},readonly=on"),
            *("-drive", f"if=pflash,format=raw,file={variables}"),
            *("-drive", f"file={seed},format=raw,media=cdrom,readonly=on"),
        ]

    seed = filled(hosts.outside / "seed.img")
    ours = converted(filled(hosts.here / "disk.img"))
    theirs = qcow2(hosts.there / "disk.qcow2")
    await hosts.pair(options(ours), options(theirs))
    assert (await arrives(hosts)).warnings == []
    assert content(ours) == content(theirs)


@pytest.mark.parametrize("kind", ["raw", "backing file"])
@LONG
async def test_an_older_copy_saves_its_bytes(hosts, midway, monkeypatch, kind):
    monkeypatch.setattr("streams.move.link.tunnel._OVERFLOW_AFTER_S", WAIT_S)
    old = b"\5" * 4096 + os.urandom(DISK_BYTES - 4096)
    ours = blank(hosts.here / "web.img", os.urandom(8192) + old[8192 : DISK_BYTES * 3 // 4])
    theirs = blank(hosts.there / "web.img", old)
    if kind == "backing file":
        theirs = qcow2(hosts.there / "web.qcow2", theirs)
    await hosts.pair(drive(ours), drive(theirs))
    midway["copied"] = lambda: hosts.guest.write(
        0, 5, 4096
    )  # as the target had it, but no longer has
    assert (await arrives(hosts)).sent_bytes < DISK_BYTES // 20
    assert content(ours) == content(theirs)
    if kind == "backing file":
        assert theirs.stat().st_size < DISK_BYTES // 8
        assert (hosts.there / "web.img").read_bytes() == old


async def test_a_cut_neither_stalls_the_guest_nor_repeats_the_copy(hosts, monkeypatch):
    async def apply_once_cut(writer, message):
        sizes.append(len(message.body))  # not by offset: the mirror keeps no order
        if sum(sizes) > DISK_BYTES // 2:
            halfway.set()
            await cut.wait()
        return await apply(writer, message)

    sizes = []
    halfway, cut, apply = asyncio.Event(), asyncio.Event(), DiskWriter.apply
    monkeypatch.setattr(DiskWriter, "apply", apply_once_cut)
    monkeypatch.setattr("streams.move.link.tunnel.PENDING_BYTES_MAX", DISK_BYTES // 8)
    await hosts.pair(drive(blank(hosts.here / "web.img", os.urandom(DISK_BYTES))))
    async with hosts.linked():
        move = hosts.source.start(hosts.order)
        await halfway.wait()
    cut.set()
    await hosts.guest.write(0, 7)
    await hosts.guest.write(DISK_BYTES - 512, 7)
    await hosts.guest.ask("stop")  # waits for the mirror's requests, as a reboot does
    await hosts.guest.ask("cont")
    assert (move.state, move.phase) == (status.WAITING, Phase.DISKS)
    sent_before = move.sent_bytes
    assert await arrives(hosts) is move
    assert move.sent_bytes - sent_before < DISK_BYTES * 0.8
    assert are_equal(hosts.here / "web.img", hosts.there / "web.img")


@pytest.mark.parametrize(
    ("point", "fault"),
    [
        ("first write", "cancel"),
        ("memory", "cancel"),
        ("paused", "cut"),
        ("paused", "crash"),
        ("sent", "crash"),
    ],
)
async def test_an_interrupted_move_leaves_the_guest_as_it_was(hosts, midway, point, fault):
    async def hang():
        reached.set()
        await asyncio.Event().wait()

    reached = asyncio.Event()
    midway[point] = hang
    await hosts.pair()
    await hosts.guest.ask("migrate-set-parameters", **{"downtime-limit": 250})
    await leave_settings(hosts.guest, ["multifd", "return-path"])
    before = await hosts.guest.settings()
    async with hosts.linked():
        move = hosts.source.start(hosts.order)
        await reached.wait()
        if fault == "cancel":
            await hosts.source.cancel(move.id)
        if fault == "crash":
            with mock.patch.object(Mover, "_undo"), mock.patch.object(Mover, "_withdraw"):
                await hosts.source.close()
            hosts.source = Mover(hosts.here, ["iad"])
            hosts.source.resume()
    await until(lambda: hosts.source.to_json()[0]["phase"] == "stayed", WAIT_S, "the undo")
    assert await hosts.guest.state() == "running"
    assert await hosts.guest.settings() == before
    async with hosts.linked():
        await hosts.waiting.reaches("ended")


@pytest.mark.parametrize("slow_down", [False, True])
@LONG
async def test_a_guest_that_outruns_the_link_is_slowed_only_if_allowed(
    hosts, monkeypatch, slow_down
):
    async def write_and_be_overwritten(sender, offset, block):
        limits.add((await hosts.guest.ask("query-block"))[0]["inserted"]["bps_wr"])
        if len(limits) > 1:
            raise OSError("slow enough")
        await hosts.guest.write(0, 7, DISK_BYTES)
        await write(sender, offset, block)

    limits, write = set(), DiskSender.write
    monkeypatch.setattr(DiskSender, "write", write_and_be_overwritten)
    monkeypatch.setattr(convergence, "PERIOD_S_MIN", 0.3)
    await hosts.pair()
    before = await hosts.guest.settings()
    move = await hosts.move_guest(slow_down=slow_down)
    assert ("slow enough" if slow_down else "writes its disks at") in move.reason
    assert "keeps running here" in move.reason
    assert await hosts.guest.settings() == before


@pytest.mark.parametrize(
    "limit", ["iops-read=500", "bps-total=90000,throttling.bps-total-max=99000"]
)
@LONG
async def test_a_slowed_guest_gets_its_own_limits_back(hosts, limit):
    disk = drive(blank(hosts.here / "web.img"), f"throttling.{limit}")
    guest = await hosts.qemu(hosts.here / "web.qmp", *disk)
    before = await guest.settings()
    limits = await throttle.read_limits(guest, [(await guest.ask("query-block"))[0]["qdev"]])
    await throttle.limit_writes(guest, "1f0c", limits, 50_000)
    (lower,) = (await throttle.read_limits(guest, limits)).values()
    assert lower["bps"] + lower["bps_wr"] == 50_000
    await throttle.restore_limits(guest, "1f0c", limits)
    assert await guest.settings() == before


@LONG
async def test_a_guest_that_never_stops_writing_a_little_arrives(hosts, monkeypatch):
    async def write_and_be_overwritten(sender, offset, block):
        if hosts.source.to_json()[0]["phase"] == Phase.DISKS:
            await hosts.guest.write(0, next(numbers) % 256)
        await write(sender, offset, block)

    numbers, write = itertools.count(), DiskSender.write
    monkeypatch.setattr(DiskSender, "write", write_and_be_overwritten)
    await hosts.pair()
    await arrives(hosts)
    assert are_equal(hosts.here / "web.img", hosts.there / "web.img")


@LONG
async def test_a_guest_whose_memory_outruns_the_link_stays(hosts, monkeypatch):
    async def send_slowly(route, block):
        await pause_s(0.1)
        await send(route, block)

    send = Route.send_memory
    monkeypatch.setattr(Route, "send_memory", send_slowly)
    monkeypatch.setattr(convergence, "PERIOD_S_MIN", 0.3)
    firmware = hosts.outside / "busy.rom"
    firmware.write_bytes(BUSY_FIRMWARE)
    options = ["-bios", firmware, "-m", "16392k"]  # see `guest.MEMORY`
    await hosts.pair(options, options)
    await hosts.guest.ask("migrate-set-parameters", **{"downtime-limit": 2})
    await fails(hosts, "writes its memory at")


async def test_a_dry_run_checks_both_ends_and_changes_nothing(hosts):
    await hosts.pair([*drive(filled(hosts.here / "web.img")), "-device", "virtio-rng,addr=9"])
    assert "lacks a virtio-rng" in (await hosts.move_guest(dry_run=True)).reason
    await hosts.waiting.ask("device_add", driver="virtio-rng", addr="9")
    files = {*hosts.outside.rglob("*")}
    move = await hosts.move_guest(dry_run=True)
    assert (move.state, move.phase) == (status.DONE, Phase.CHECK)
    assert {*hosts.outside.rglob("*")} == files
    assert (hosts.there / "web.img").stat().st_blocks == 0
    await arrives(hosts)


@LONG
async def test_a_move_that_its_source_forgot_does_not_keep_the_waiting_qemu(hosts):
    await hosts.pair()
    with mock.patch.object(Mover, "_withdraw"):
        await hosts.move_guest(dry_run=True)
    await arrives(hosts)


@LONG
async def test_a_format_that_qemu_cannot_migrate_is_refused_before_the_copy(hosts):
    await hosts.pair(drive(converted(filled(hosts.here / "web.img"), "vmdk"), "format=vmdk"))
    await is_refused(hosts, "vmdk")


async def cut_at_the_handover(hosts, *, is_started):
    """Lose the `go`, or else its answer."""

    async def go_unheard(arrivals, unit, _answer):
        if is_started:
            await go(arrivals, unit, lambda **_: None)
        reached.set()

    arrivals_type = type(hosts.target._arrivals)  # it may be a release's
    reached, go = asyncio.Event(), arrivals_type.go
    with mock.patch.object(arrivals_type, "go", go_unheard):
        async with hosts.linked():
            hosts.source.start(hosts.order)
            await reached.wait()


def connect_stranger(hosts, name, folder=None):
    node = Mover(folder or hosts.outside, ["ams"]).receive(lambda answer: link.on_answer(answer))  # noqa: PLW0108 - it is made next
    link = hosts.source.open_link("iad", name, node.on_unit)
    return link


async def restart_target(hosts):
    await hosts.target.close()
    hosts.target = Mover(hosts.there, ["ams"])
    hosts.target.resume()


async def replaced(hosts, guest, socket, *options):
    guest.process.kill()
    guest.process.wait()
    return await hosts.qemu(socket, *options)


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_late_handover_does_not_take_another_guest_for_its_own(hosts, restarts):
    await hosts.pair()
    await cut_at_the_handover(hosts, is_started=False)
    address = f"unix:{hosts.outside}/in"
    other = await replaced(
        hosts, hosts.waiting, hosts.there / "web.qmp", "-S", "-incoming", address
    )
    await (await hosts.qemu(hosts.outside / "other.qmp")).ask("migrate", uri=address)
    await other.reaches("paused")
    if restarts:
        await restart_target(hosts)
    move = await hosts.move_guest()
    assert (move.state, await other.state()) == (status.FAILED, "paused")
    assert await hosts.guest.state() == "running"


@LONG
async def test_a_guest_that_ran_at_a_rebooted_target_does_not_resume_at_the_source(hosts):
    await hosts.pair()
    await cut_at_the_handover(hosts, is_started=True)
    disk = drive(hosts.there / "web.img")
    hosts.waiting = await replaced(hosts, hosts.waiting, hosts.there / "web.qmp", *disk)
    await restart_target(hosts)
    await arrives(hosts)


async def crash_target_at_cont(hosts, *, is_started):
    async def ask_until_cont(qemu, command, **arguments):
        if command != "cont":
            return await ask(qemu, command, **arguments)
        if is_started:
            await ask(qemu, command)
        reached.set()
        raise asyncio.CancelledError

    reached, ask = asyncio.Event(), qmp.Monitor.ask
    await hosts.pair()
    with mock.patch.object(qmp.Monitor, "ask", ask_until_cont):
        async with hosts.linked():
            hosts.source.start(hosts.order)
            await until(reached.is_set, WAIT_S, "the handover")
    await restart_target(hosts)


@LONG
async def test_a_guest_that_outlived_its_target_s_node_does_not_resume_on_its_old_disk(hosts):
    await crash_target_at_cont(hosts, is_started=True)
    hosts.waiting.process.kill()
    hosts.waiting.process.wait()
    assert (await hosts.move_guest()).state == status.DONE
    await hosts.guest.reaches("ended")


@LONG
async def test_a_target_that_ended_just_before_cont_starts_the_guest(hosts):
    await crash_target_at_cont(hosts, is_started=False)
    await arrives(hosts)


@LONG
async def test_a_guest_that_cannot_start_at_the_target_continues(hosts, monkeypatch):
    async def refuse_cont(qemu, command, **arguments):
        if command == "cont" and qemu.pid == hosts.waiting.process.pid:
            raise qmp.CommandError("no image lock")
        return await ask(qemu, command, **arguments)

    ask = qmp.Monitor.ask
    await hosts.pair()
    monkeypatch.setattr(qmp.Monitor, "ask", refuse_cont)
    await fails(hosts, "no image lock")


@LONG
async def test_a_late_handover_does_not_end_another_qemu_at_the_source(hosts):
    await hosts.pair()
    await cut_at_the_handover(hosts, is_started=True)
    other = await replaced(hosts, hosts.guest, hosts.here / "web.qmp")
    await migrate_by_hand(other)  # as for a snapshot
    await other.ask("cont")
    assert (await hosts.move_guest()).state == status.DONE
    assert await other.state() == "running"


@pytest.mark.parametrize("restarts", [False, True])
@LONG
async def test_a_late_withdrawal_does_not_end_another_waiting_qemu(hosts, midway, restarts):
    await hosts.pair()
    midway["migrated"] = mock.AsyncMock(side_effect=OSError("a bad sector"))
    with mock.patch.object(Mover, "_withdraw") as withdraw:
        await hosts.move_guest()
    options = [*drive(hosts.there / "web.img"), "-incoming", "defer"]
    hosts.waiting = await replaced(hosts, hosts.waiting, hosts.there / "web.qmp", *options)
    if restarts:
        await restart_target(hosts)
    async with hosts.linked():
        await withdraw.call_args.args[1].withdraw()
    await arrives(hosts)
    assert not any((hosts.there / ".dwcp-arrivals").iterdir())


@LONG
async def test_a_shared_qcow2_without_locks_loses_no_write_after_a_failure(hosts, monkeypatch):
    async def finish_and_fail(route, qemu):
        await finish(route, qemu)
        await route.settle_disks()
        raise OSError("a bad sector")

    finish = Route.finish_disks
    monkeypatch.setattr(Route, "finish_disks", finish_and_fail)
    monkeypatch.setattr("streams.move.model.disks._is_one_file", lambda *_: False)
    monkeypatch.setattr("streams.move.host.survey._is_local", lambda _: False)
    monkeypatch.setattr("streams.move.host.locks.qemus_using", lambda _: set())
    disks = [qcow2(hosts.here / "web.qcow2"), hosts.there / "web.qcow2"]
    os.link(*disks)
    await hosts.pair(*(drive(disk, "file.locking=off") for disk in disks))
    await hosts.guest.write(0, 0, 1 << 20)
    await fails(hosts, "a bad sector")
    await hosts.guest.write(0, 7)
    assert content(disks[0])[:4] == b"\7" * 4


@pytest.mark.parametrize("is_shared", [False, True])
@LONG
async def test_a_qcow2_that_may_be_shared_arrives(hosts, monkeypatch, is_shared):
    monkeypatch.setattr("streams.move.model.disks._is_one_file", lambda *_: False)
    monkeypatch.setattr("streams.move.host.survey._is_local", lambda _: False)
    monkeypatch.setattr("streams.move.host.locks.qemus_using", lambda _: set())
    ends = (hosts.here, hosts.there)
    for end in ends:
        filled(end / "base.img")
    disks = [qcow2(end / "web.qcow2", "base.img") for end in ends]
    for name in ("base.img", "web.qcow2") if is_shared else ():
        (hosts.there / name).unlink()
        os.link(hosts.here / name, hosts.there / name)
    await hosts.pair(*(drive(disk, "file.locking=off") for disk in disks))
    await arrives(hosts)
    assert content(disks[0]) == content(disks[1])


@LONG
async def test_a_cut_while_memory_is_sent_does_not_stall_a_rebooting_guest(
    hosts, midway, monkeypatch
):
    async def wait_for_cut():
        reached.set()
        await cut.wait()

    async def is_mirroring():
        return (await hosts.guest.ask("query-block-jobs"))[0]["len"] > DISK_BYTES

    reached, cut = asyncio.Event(), asyncio.Event()
    midway["memory"] = wait_for_cut
    monkeypatch.setattr("streams.move.link.tunnel.PENDING_BYTES_MAX", DISK_BYTES // 4)
    monkeypatch.setattr("streams.move.model.window._BYTES_MIN", DISK_BYTES)
    memory = [
        "-device",
        f"loader,file={blank(hosts.outside / 'ram', b'1' * DISK_BYTES)},addr=0x100000",
    ]
    await hosts.pair(*(drive(blank(end / "web.img")) + memory for end in (hosts.here, hosts.there)))
    async with hosts.linked():
        move = hosts.source.start(hosts.order)
        await reached.wait()
    await hosts.guest.write(0, 7, DISK_BYTES)
    await until(is_mirroring, WAIT_S, "the mirror's requests")
    await hosts.guest.ask("stop")  # waits for them, as a reboot does
    await hosts.guest.ask("cont")
    cut.set()
    assert await arrives(hosts) is move
    assert are_equal(hosts.here / "web.img", hosts.there / "web.img")


@LONG
async def test_a_move_waits_its_turn_at_a_crowded_monitor(hosts, midway):
    async def look():
        async with qmp.monitor(hosts.here / "web.qmp"):
            await pause_s(0.2)

    async def crowd():
        for _ in range(3):  # one is served, and two fill the backlog
            programs.create_task(look())
            await pause_s(0.03)

    await hosts.pair()
    midway["copied"] = crowd
    async with asyncio.TaskGroup() as programs:
        await arrives(hosts)


async def on_nbd(hosts, ours, theirs, *options, machine=(), overlay=None):
    """Start both QEMUs on one address, which leads each to its file. Return the guest's server."""
    address = hosts.outside / "nbd"
    image_format = "qcow2" if ours.suffix == ".qcow2" else "raw"
    disk = drive(f"nbd+unix:///disk?socket={address}", f"format={image_format}", *options)
    if overlay:
        base = ["-u", "-F", image_format, "-b", f"nbd+unix:///disk?socket={address}"]
        qemu_img("create", "-f", "qcow2", *base, overlay, str(DISK_BYTES))
        disk = drive(overlay)
    disk += machine

    async def serve(file):
        stored = drive(file, "if=none,id=disk,format=raw")
        server = await hosts.qemu(file.with_suffix(".qmp"), *stored)
        await server.serve_nbd(address)
        await server.ask("nbd-server-add", device="disk", writable=True)
        return server

    hosts.order = MoveOrder("web.qmp", "iad")
    our_server = await serve(ours)
    hosts.guest = await hosts.qemu(hosts.here / "web.qmp", *disk)
    if theirs != ours:
        await serve(theirs)
    hosts.waiting = await hosts.qemu(hosts.there / "web.qmp", *disk, "-incoming", "defer")
    return our_server


def volume(path, image_format):
    """Return a disk with some data, and room to grow on a server."""
    disk = filled(path) if image_format == "raw" else converted(filled(path))
    os.truncate(disk, DISK_BYTES)
    return disk


@pytest.mark.parametrize("options", [(), (READ_ONLY,)])
@LONG
async def test_an_empty_network_disk_of_the_same_name_is_refused(hosts, options):
    ours = blank(hosts.outside / "a.img")
    with ours.open("r+b") as file:
        os.pwrite(file.fileno(), b"its only data", UNSAMPLED)
    await on_nbd(hosts, ours, blank(hosts.outside / "b.img"), *options)
    before = [await hosts.guest.settings(), await hosts.waiting.settings()]
    assert "not shared" in (await hosts.move_guest(dry_run=True)).reason
    await is_refused(hosts, "not shared")
    assert [await hosts.guest.settings(), await hosts.waiting.settings()] == before


@ANY_READING
async def test_a_clone_that_lacks_the_last_write_is_refused(hosts, midway, image_format, serves):
    ours = volume(hosts.outside / "a.img", image_format)
    theirs = shutil.copy(ours, ours.with_stem("b"))
    await on_nbd(hosts, ours, theirs)
    if serves:
        await hosts.waiting.serve_nbd(hosts.outside / "theirs")
    before = [await hosts.guest.settings(), theirs.read_bytes()]
    midway["paused"] = lambda: hosts.guest.write(UNSAMPLED, 7)
    await fails(hosts, "not shared")
    assert [await hosts.guest.settings(), theirs.read_bytes()] == before
    await hosts.guest.serve_nbd(hosts.outside / "own")


@LONG
async def test_a_cloned_file_that_no_node_may_read_is_refused(hosts, midway, monkeypatch):
    monkeypatch.setattr("streams.move.host.survey.examine", mock.Mock(side_effect=PermissionError))
    await hosts.pair(*(drive(blank(hosts.outside / name, b"equal")) for name in ("a.img", "b.img")))
    midway["paused"] = lambda: hosts.guest.write(UNSAMPLED, 7)
    await fails(hosts, "not shared")


@LONG
async def test_a_write_that_changes_nothing_proves_no_sharing(hosts, midway):
    disks = [blank(hosts.outside / name, b"\7" * DISK_BYTES) for name in ("a.img", "b.img")]
    await on_nbd(hosts, *disks)
    midway["paused"] = lambda: hosts.guest.write(UNSAMPLED, 7)
    (warning,) = (await arrives(hosts)).warnings
    assert KEEP in warning


@ANY_READING
@LONG
async def test_a_busy_guest_proves_its_disk_shared(
    hosts, midway, monkeypatch, image_format, serves
):
    async def ask_amid_writes(tunnel, message):
        """Show the target a block that the source sees neither before nor after."""
        is_running = await hosts.guest.state() == "running"
        if is_running:
            await hosts.guest.write(0, 1)
        reply = await ask(tunnel, message)
        if is_running:
            await hosts.guest.write(0, 2)
        return reply

    ask = Tunnel.ask
    monkeypatch.setattr(Tunnel, "ask", ask_amid_writes)
    disk = volume(hosts.outside / "a.img", image_format)
    await on_nbd(hosts, disk, disk)
    if serves:
        await hosts.waiting.serve_nbd(hosts.outside / "theirs")
    before = [await hosts.guest.settings(), await hosts.waiting.settings()]
    assert (await hosts.move_guest(dry_run=True)).state == status.DONE
    assert [await hosts.guest.settings(), await hosts.waiting.settings()] == before
    assert not any(hosts.here.glob(".dwcp-guests/*"))
    midway["paused"] = lambda: hosts.guest.write(UNSAMPLED, 7)
    assert (await arrives(hosts)).warnings == []
    await hosts.waiting.write(UNSAMPLED + 512, 8)  # with stale tables, this would lose the sevens
    assert content(disk)[UNSAMPLED:].startswith(b"\7" * 512 + b"\10")


@pytest.mark.parametrize(("is_scsi", "is_shared"), [(False, False), (False, True), (True, True)])
@LONG
async def test_a_disk_in_an_io_thread_aborts_no_qemu(hosts, is_scsi, is_shared):
    async def has_written():
        return (await hosts.guest.ask("query-blockstats"))[0]["stats"]["wr_operations"] > 0

    machine = ["-bios", "bios-256k.bin", "-m", "16392k", "-object", "iothread,id=io"]
    if is_scsi:
        machine += ["-device", "virtio-scsi-pci,iothread=io", "-device", "scsi-hd,drive=disk"]
    else:
        machine += ["-device", "virtio-blk-pci,iothread=io,drive=disk"]
    disk = blank(hosts.outside / "a.img", BOOT_SECTOR)
    theirs = disk if is_shared else blank(hosts.outside / "b.img")
    await on_nbd(hosts, disk, theirs, "if=none,id=disk", machine=machine)
    await until(has_written, WAIT_S, "the guest's first write")
    await (arrives(hosts) if is_shared else fails(hosts, "not shared"))


@LONG
async def test_a_restart_removes_what_watched_a_shared_disk(hosts, midway):
    disk = filled(hosts.outside / "a.img")
    await on_nbd(hosts, disk, disk)
    before = await hosts.guest.settings()
    midway["migrated"] = mock.AsyncMock(side_effect=OSError("killed"))
    with mock.patch.object(Mover, "_undo"):
        await hosts.move_guest()
    await hosts.source.close()
    hosts.source = Mover(hosts.here, ["iad"])
    hosts.source.resume()
    await until(lambda: hosts.source.to_json()[0]["phase"] == "stayed", WAIT_S, "the undo")
    assert (await hosts.guest.state(), await hosts.guest.settings()) == ("running", before)
    await hosts.guest.serve_nbd(hosts.outside / "own")


@pytest.mark.parametrize("obstacle", ["own server", "dirty-bitmaps"])
@LONG
async def test_a_shared_disk_that_cannot_be_watched_gets_a_warning(hosts, obstacle):
    disk = filled(hosts.outside / "a.img")
    await on_nbd(hosts, disk, disk)
    if obstacle == "dirty-bitmaps":
        capability = {"capability": obstacle, "state": True}
        await hosts.guest.ask("migrate-set-capabilities", capabilities=[capability])
    else:
        await hosts.guest.serve_nbd(hosts.outside / "own")
    (warning,) = (await arrives(hosts)).warnings
    assert KEEP in warning


async def test_a_guest_arrives_from_an_older_node(hosts, older_mover):
    hosts.source = older_mover(hosts.here, ["iad"])
    await hosts.pair()
    await arrives(hosts)
    assert are_equal(hosts.here / "web.img", hosts.there / "web.img")


@LONG
async def test_a_poorer_cpu_is_refused(hosts):
    await hosts.pair(["-cpu", "qemu64,+popcnt"], ["-cpu", "qemu64,+aes"])
    assert "lacks popcnt:" in (await hosts.move_guest(dry_run=True)).reason
    await is_refused(hosts, "lacks popcnt:")


@LONG
async def test_a_richer_cpu_takes_the_guest(hosts):
    await hosts.pair(["-cpu", "qemu64"], ["-cpu", "qemu64,+popcnt"])
    assert (await arrives(hosts)).warnings == []


@LONG
async def test_persistent_bitmaps_that_stay_behind_are_named(hosts):
    await hosts.pair(*(drive(qcow2(end / "web.qcow2")) for end in (hosts.here, hosts.there)))
    await hosts.guest.ask("block-dirty-bitmap-add", node="virtio0", name="nightly", persistent=True)
    (warning,) = (await arrives(hosts)).warnings
    assert "nightly" in warning


@pytest.mark.parametrize("is_exporting", [False, True])
async def test_a_waiting_qemu_keeps_its_own_nbd_server(hosts, midway, is_exporting):
    await hosts.pair(theirs=drive(blank(hosts.there / "web.img", os.urandom(1 << 20))))
    await hosts.waiting.serve_nbd(hosts.outside / "own")
    if is_exporting:
        await hosts.waiting.ask("nbd-server-add", device="virtio0", writable=True)
    midway["paused"] = lambda: hosts.guest.write(DISK_BYTES - 512, 7)
    await arrives(hosts)
    assert are_equal(hosts.here / "web.img", hosts.there / "web.img")
    assert len(await hosts.waiting.ask("query-block-exports")) == is_exporting
    await hosts.waiting.ask("nbd-server-stop")


async def leave_settings(qemu, names):
    capabilities = [{"capability": name, "state": True} for name in names]
    await qemu.ask("migrate-set-capabilities", capabilities=capabilities)
    await qemu.ask("migrate-set-parameters", **{"tls-creds": "earlier"})


@pytest.mark.parametrize(
    "names", [("multifd", "return-path"), ("postcopy-ram", "postcopy-preempt", "xbzrle")]
)
@LONG
async def test_leftover_settings_do_not_stop_a_move(hosts, names):
    await hosts.pair()
    await leave_settings(hosts.guest, names)
    await leave_settings(hosts.waiting, ["multifd"])
    ours, theirs = await hosts.guest.settings(), await hosts.waiting.settings()
    assert (await hosts.move_guest(dry_run=True)).reason == ""
    assert await hosts.guest.settings() == ours
    await arrives(hosts)
    assert (await hosts.waiting.settings())[-2:] == theirs[-2:]


@pytest.mark.parametrize("point", ["memory", "paused", "migrated"])
@LONG
async def test_leftover_settings_are_put_back_if_the_guest_stays(hosts, midway, point):
    await hosts.pair()
    await leave_settings(hosts.guest, ["multifd", "return-path"])
    before = await hosts.guest.settings()
    midway[point] = mock.AsyncMock(side_effect=OSError("a bad sector"))
    await fails(hosts, "a bad sector")
    assert await hosts.guest.settings() == before


@pytest.mark.parametrize("end", ["guest", "waiting"])
@LONG
async def test_a_dry_run_names_a_capability_that_both_ends_need(hosts, end):
    await hosts.pair()
    await leave_settings(getattr(hosts, end), ["x-ignore-shared"])
    assert "x-ignore-shared" in (await hosts.move_guest(dry_run=True)).reason


async def prepare_as_a_manager(hosts, *options, is_tcp=True, is_writable=True):
    """Make the waiting QEMU listen for QEMU's own migration, and export its qcow2 disk for that."""
    ours = converted(filled(hosts.here / "web.img"))
    await hosts.pair(drive(ours), [*drive(qcow2(hosts.there / "web.qcow2")), *options])
    waiting = hosts.waiting
    await waiting.ask(
        "migrate-set-capabilities", capabilities=[{"capability": "multifd", "state": True}]
    )
    if is_tcp:
        await waiting.ask("migrate-incoming", uri="tcp:127.0.0.1:0")
        address = {"type": "inet", "data": {"host": "127.0.0.1", "port": "0"}}
        await waiting.ask("nbd-server-start", addr=address)
    else:
        await waiting.ask("migrate-incoming", uri=f"unix:{hosts.outside / 'in'}")
        await waiting.serve_nbd(hosts.outside / "own")
    await waiting.ask("nbd-server-add", device="virtio0", writable=is_writable)


@pytest.mark.parametrize("is_tcp", [True, pytest.param(False, marks=LONG)])
async def test_a_qemu_that_a_manager_has_prepared_takes_the_guest(hosts, midway, is_tcp):
    others = ["-vnc", f"unix:{hosts.outside / 'vnc'}"]
    others += ["-serial", f"tcp:127.0.0.1:{free_port()},server=on,wait=off"]
    others += ["-netdev", f"user,id=net,restrict=on,hostfwd=tcp:127.0.0.1:{free_port()}-:22"]
    await prepare_as_a_manager(hosts, *others, is_tcp=is_tcp)
    before = await hosts.waiting.settings()
    assert (await hosts.move_guest(dry_run=True)).reason == ""
    midway["paused"] = lambda: hosts.guest.write(DISK_BYTES - 512, 7)
    await arrives(hosts)
    assert content(hosts.there / "web.qcow2") == content(hosts.here / "web.qcow2")
    assert (await hosts.waiting.settings())[2:] == before[2:]
    await hosts.waiting.ask("nbd-server-stop")


@LONG
async def test_a_read_only_export_is_not_made_writable(hosts):
    await prepare_as_a_manager(hosts, is_writable=False)
    await is_refused(hosts, "nbd-server-stop")


@LONG
async def test_a_port_that_may_not_be_the_nbd_server_is_not_tried(hosts):
    await prepare_as_a_manager(hosts, "-netdev", f"socket,id=n,listen=127.0.0.1:{free_port()}")
    await is_refused(hosts, "nbd-server-stop")


@LONG
async def test_tls_stays_on_at_a_port_that_is_open_already(hosts):
    await prepare_as_a_manager(hosts)
    await hosts.waiting.ask("migrate-set-parameters", **{"tls-creds": "earlier"})
    await is_refused(hosts, "over TLS")


@LONG
async def test_memory_goes_to_no_port_that_is_not_known_to_be_the_waiting_qemu(hosts, monkeypatch):
    await prepare_as_a_manager(hosts)
    monkeypatch.setattr(psutil.Process, "net_connections", lambda *_: [])  # as in a container
    await is_refused(hosts, "neither `migrate-incoming` nor")


@pytest.mark.parametrize("end", ["guest", "waiting"])
@LONG
async def test_a_dry_run_says_how_to_prepare_a_stopped_process(hosts, monkeypatch, end):
    async def explains(words):
        return words in (await hosts.move_guest(dry_run=True)).reason

    await hosts.pair()
    process = getattr(hosts, end).process
    process.send_signal(signal.SIGSTOP)
    await asyncio.to_thread(os.waitpid, process.pid, os.WUNTRACED)
    monkeypatch.setattr(qmp, "ANSWER_S", 0.5)
    exact = f"process {process.pid} is under SIGSTOP; send it SIGCONT"
    await until(lambda: explains(exact), WAIT_S, "the remedy")
    await until(lambda: explains("if it is under SIGSTOP"), WAIT_S, "that for a full backlog")


@LONG
async def test_a_qcow2_behind_another_nbd_server_is_refused_before_the_copy(hosts):
    await hosts.pair(theirs=drive(qcow2(hosts.there / "web.qcow2")))
    await hosts.waiting.serve_nbd(hosts.outside / "own")
    assert "nbd-server-stop" in (await hosts.move_guest(dry_run=True)).reason
    await is_refused(hosts, "nbd-server-stop")


async def test_an_overlay_follows_its_backing_file(hosts):
    blank(hosts.here / "base.img", os.urandom(DISK_BYTES))
    qcow2(hosts.here / "web.qcow2", "base.img")
    async with hosts.linked():
        base = hosts.source.start(MoveOrder("base.img", "iad"))
        overlay = hosts.source.start(MoveOrder("web.qcow2", "iad"))
        await until(lambda: overlay.sent_bytes, WAIT_S, "the overlay's turn")
        assert base.state == status.DONE
        await hosts.ended(overlay)
    assert content(hosts.there / "web.qcow2") == content(hosts.here / "web.qcow2")


async def test_a_guest_and_the_copies_of_its_disk_move_in_order(hosts):
    await hosts.pair()
    copy = MoveOrder("web.img", "iad", target_path="before.img")
    orders = [copy, hosts.order, copy._replace(target_path="after.img")]
    async with hosts.linked():
        moves = [hosts.source.start(order) for order in orders]
        for earlier, later in itertools.pairwise(moves):
            await until(lambda later=later: later.sent_bytes, WAIT_S, "the next turn")
            assert earlier.state == status.DONE
        await hosts.ended(moves[-1])
    assert are_equal(hosts.there / "after.img", hosts.there / "web.img")


@LONG
async def test_a_namesake_that_connects_midway_does_not_get_the_handover(hosts, midway):
    async def connect():
        hosts.source.open_link("iad", "iad-1~b", lambda _: None)

    hosts.iad.identity = replace(hosts.iad.identity, node="iad-1~a")
    await hosts.pair()
    midway["copied"] = connect
    await arrives(hosts)


@pytest.mark.parametrize("restarts", [False, True])
@LONG
async def test_the_handover_finds_a_target_that_a_namesake_renamed(hosts, restarts):
    await hosts.pair()
    await cut_at_the_handover(hosts, is_started=False)
    connect_stranger(hosts, "iad-1~b")
    hosts.iad.identity = replace(hosts.iad.identity, node="iad-1~a")
    if restarts:
        await restart_target(hosts)
    await arrives(hosts)


async def stays_paused_for(hosts, stranger):
    def has_judged():
        (move,) = hosts.source.to_json()
        return move["state"] in status.ENDED or "confirms" in move["reason"]

    await until(has_judged, WAIT_S, "the stranger's answer")
    assert await hosts.guest.state() == "postmigrate"
    hosts.source.close_link("iad", stranger)


@pytest.mark.parametrize(("bound", "name"), [("iad-1", "iad-1"), ("iad-1~a", "iad-1~b")])
@LONG
async def test_a_stranger_cannot_refuse_the_handover(hosts, bound, name):
    hosts.iad.identity = replace(hosts.iad.identity, node=bound)
    await hosts.pair()
    await cut_at_the_handover(hosts, is_started=True)
    await stays_paused_for(hosts, connect_stranger(hosts, name))
    await arrives(hosts)


@LONG
async def test_only_its_own_host_reports_a_dead_qemu_in_a_shared_folder(hosts, monkeypatch):
    monkeypatch.setattr("streams.move.host.survey._is_local", lambda path: path.suffix == ".img")
    await hosts.pair()
    await cut_at_the_handover(hosts, is_started=False)
    hosts.waiting.process.kill()
    monkeypatch.setattr("streams.move.host.survey._host", lambda: "another boot")
    with mock.patch("socket.gethostname", return_value="another host"):
        await stays_paused_for(hosts, connect_stranger(hosts, "iad-1", folder=hosts.there))
    hosts.iad.identity = replace(hosts.iad.identity, node="iad-1~a")
    await restart_target(hosts)
    await fails(hosts, "keeps running here")


@LONG
async def test_a_target_that_ended_amid_the_handover_still_has_the_move(hosts):
    await hosts.pair()
    await cut_at_the_handover(hosts, is_started=False)
    await hosts.waiting.ask("cont")
    await restart_target(hosts)
    await asyncio.gather(*hosts.target._arrivals._tasks)
    await arrives(hosts)


@pytest.mark.parametrize("image_format", ["raw", "qcow2"])
@LONG
async def test_a_source_with_its_own_server_refuses_an_empty_disk(hosts, image_format):
    empty = blank(hosts.outside / "b.img")
    ours = volume(hosts.outside / "a.img", image_format)
    await on_nbd(hosts, ours, empty if image_format == "raw" else converted(empty))
    await hosts.guest.serve_nbd(hosts.outside / "own")
    await hosts.guest.ask("nbd-server-add", device="virtio0")
    before = await hosts.guest.settings()
    await fails(hosts, "not shared")
    assert await hosts.guest.settings() == before
    await hosts.guest.write(UNSAMPLED, 7)
    assert content(ours)[UNSAMPLED] == 7


@LONG
async def test_an_interrupted_read_by_jobs_is_undone(hosts, monkeypatch):
    async def fail_once(_reader):
        monkeypatch.setattr(JobReader, "_finish_job", finish)
        raise OSError("killed")

    finish = JobReader._finish_job
    monkeypatch.setattr(JobReader, "_finish_job", fail_once)
    disk = filled(hosts.outside / "a.img")
    await on_nbd(hosts, disk, disk)
    await hosts.guest.serve_nbd(hosts.outside / "own")
    before = await hosts.guest.settings()
    monkeypatch.setattr(SharedDisks, "_warn", mock.Mock(side_effect=OSError("killed")))
    await fails(hosts, "killed")
    assert await hosts.guest.settings() == before


@LONG
async def test_an_unused_io_thread_hides_no_empty_disk(hosts):
    disks = [filled(hosts.outside / "a.img"), blank(hosts.outside / "b.img")]
    await on_nbd(hosts, *disks, "if=ide", machine=["-object", "iothread,id=io"])
    await is_refused(hosts, "not shared")


@pytest.mark.parametrize(
    ("other", "is_base", "serves", "is_wrong"),
    [
        ("empty", False, False, True),
        ("empty", False, True, True),
        ("foreign", False, False, False),
        ("foreign", True, False, True),
        ("equal", True, False, False),
    ],
)
@LONG
async def test_a_read_only_qcow2_is_judged_by_its_content(hosts, other, is_base, serves, is_wrong):
    ours = volume(hosts.outside / "a.img", "qcow2")
    start = {"empty": b"", "foreign": b"other data", "equal": content(ours)}[other]
    theirs = hosts.outside / "b.qcow2"
    raw = blank(hosts.outside / "b.img", start)
    qemu_img("convert", "-O", "qcow2", "-o", "cluster_size=4096", raw, theirs)
    overlay = hosts.outside / "top.qcow2" if is_base else None
    await on_nbd(hosts, ours, theirs, READ_ONLY, overlay=overlay)
    if serves:
        await hosts.guest.serve_nbd(hosts.outside / "own")
    if is_wrong:
        await fails(hosts, "not shared")
    else:
        (warning,) = (await arrives(hosts)).warnings
        assert KEEP in warning


@LONG
async def test_a_write_is_remembered_when_tracking_must_end(hosts, midway):
    ours = filled(hosts.outside / "a.img")
    await on_nbd(hosts, ours, shutil.copy(ours, ours.with_stem("b")))
    capability = {"capability": "dirty-bitmaps", "state": True}
    await hosts.guest.ask("migrate-set-capabilities", capabilities=[capability])
    await hosts.guest.write(DISK_BYTES - 512, 0)  # so that the highest written block is equal
    midway["copied"] = lambda: hosts.guest.write(UNSAMPLED, 7)
    await fails(hosts, "not shared")


@pytest.mark.parametrize("is_shared", [False, True])
@LONG
async def test_a_restored_block_is_proof_only_if_the_target_saw_it_change(hosts, midway, is_shared):
    ours = filled(hosts.outside / "a.img")
    for end in (hosts.here, hosts.there):  # a copy is open while the target is read
        filled(end / "web.img")
    theirs = ours if is_shared else shutil.copy(ours, ours.with_stem("b"))
    await on_nbd(hosts, ours, theirs, machine=drive("web.img"))
    midway["copied"] = lambda: hosts.guest.write(UNSAMPLED, 7)
    midway["paused"] = lambda: hosts.guest.write(UNSAMPLED, 0)
    warnings = (await arrives(hosts)).warnings
    assert any(KEEP in warning for warning in warnings) != is_shared
    assert are_equal(hosts.here / "web.img", hosts.there / "web.img")


@pytest.mark.parametrize(
    ("reading", "is_hidden"),
    [
        ("early", True),
        ("early", False),
        ("in the pause", True),
        ("in the pause", False),
        ("by jobs", True),
    ],
)
@LONG
async def test_a_backing_image_may_differ_only_under_its_overlay(hosts, reading, is_hidden):
    ours = blank(hosts.outside / "a.img", b"\7" * (1 << 20))
    theirs = blank(hosts.outside / "b.img", b"other".ljust(1 << 20, b"\7"))
    thread = ["-object", "iothread,id=io", "-global", "virtio-blk-pci.iothread=io"]
    machine = thread if reading == "in the pause" else []
    await on_nbd(hosts, ours, theirs, machine=machine, overlay=hosts.outside / "top.qcow2")
    await hosts.guest.write(0 if is_hidden else 1 << 16, 7)
    if reading == "by jobs":
        await hosts.guest.serve_nbd(hosts.outside / "own")
    await (arrives(hosts) if is_hidden else fails(hosts, "not shared"))


async def test_a_guest_leaves_a_read_only_disk_whose_server_has_ended(hosts):
    ours = filled(hosts.outside / "a.img")
    server = await on_nbd(hosts, ours, shutil.copy(ours, ours.with_stem("b")), READ_ONLY)
    (hosts.outside / "nbd").unlink()
    server.process.kill()
    await arrives(hosts)


@LONG
async def test_a_silent_disk_does_not_freeze_the_guest(hosts, monkeypatch):
    async def note_undo(*arguments):
        try:
            await remove_views(*arguments)
        finally:
            tried.set()

    tried = asyncio.Event()
    monkeypatch.setattr("streams.move.source.undo.remove_views", note_undo)
    monkeypatch.setattr("streams.move.host.blocks._SILENT_S", 0.5)
    disk = filled(hosts.outside / "a.img")
    server = await on_nbd(hosts, disk, disk, READ_ONLY)
    before = await hosts.guest.settings()
    server.process.send_signal(signal.SIGSTOP)
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(fails(hosts, "did not answer"))
        await until(tried.is_set, WAIT_S, "the first try to undo")
        assert await hosts.guest.state() == "running"
        server.process.send_signal(signal.SIGCONT)
    assert await hosts.guest.settings() == before


@LONG
async def test_a_qemu_without_exports_moves_its_shared_disk(hosts, monkeypatch):
    async def ask_as_4_2(qemu, command, **arguments):
        if command == "query-version":
            return {"qemu": {"major": 4, "minor": 2}}
        return await ask(qemu, command.replace("block-export", "unknown"), **arguments)

    ask = qmp.Monitor.ask
    monkeypatch.setattr(qmp.Monitor, "ask", ask_as_4_2)
    disk = filled(hosts.outside / "a.img")
    await on_nbd(hosts, disk, disk, machine=["-object", "iothread,id=io"])
    (warning,) = (await arrives(hosts)).warnings
    assert KEEP in warning


async def test_an_io_thread_at_the_target_alone_aborts_no_qemu(hosts):
    server = await hosts.qemu(hosts.outside / "a.qmp", *drive(filled(hosts.outside / "a.img")))
    await server.serve_nbd(hosts.outside / "nbd")
    await server.ask("nbd-server-add", device="virtio0")
    address = {"type": "unix", "path": str(hosts.outside / "nbd")}
    raw = {"driver": "raw", "file": {"driver": "nbd", "server": address, "export": "virtio0"}}
    disk = {"driver": "throttle", "throttle-group": "slow", "file": raw, "read-only": True}
    machine = ["-object", "iothread,id=io", "-object", "throttle-group,id=slow"]
    machine += ["-blockdev", json.dumps(disk | {"node-name": "disk"})]
    machine += ["-device", "virtio-scsi-pci", "-device", "scsi-hd,drive=disk"]
    await hosts.pair(machine, [*machine, "-global", "virtio-scsi-pci.iothread=io"])
    await arrives(hosts)


@pytest.mark.parametrize("is_started", [False, True])
async def test_an_older_target_is_told_from_its_namesake(hosts, older_mover, is_started):
    hosts.target = older_mover(hosts.there, ["ams"])
    await hosts.pair()
    await cut_at_the_handover(hosts, is_started=is_started)
    await stays_paused_for(hosts, connect_stranger(hosts, "iad-1"))
    if is_started:
        await arrives(hosts)
    else:
        hosts.waiting.process.kill()
        await fails(hosts, "keeps running here")


async def test_a_guest_that_was_resumed_by_hand_moves_to_the_target_s_replacement(hosts):
    await hosts.pair()
    before = await hosts.guest.settings()
    await cut_at_the_handover(hosts, is_started=False)
    options = [*drive(hosts.there / "web.img"), "-incoming", "defer"]
    hosts.waiting = await replaced(hosts, hosts.waiting, hosts.there / "web.qmp", *options)
    shutil.rmtree(hosts.there / ".dwcp-arrivals")
    await restart_target(hosts)
    await hosts.guest.ask("cont")
    await fails(hosts, "keeps running here")
    assert await hosts.guest.settings() == before
    await arrives(hosts)


async def test_a_scsi_disk_in_an_io_thread_is_copied(hosts):
    machine = ["-object", "iothread,id=io", "-device", "virtio-scsi-pci,iothread=io"]
    machine += ["-device", "scsi-hd,drive=disk"]
    disks = [filled(hosts.here / "web.img"), blank(hosts.there / "web.img")]
    await hosts.pair(*(drive(disk, "if=none,id=disk") + machine for disk in disks))
    await arrives(hosts)
    assert are_equal(*disks)


@LONG
async def test_a_slow_read_compares_more_than_the_header(hosts, monkeypatch):
    monkeypatch.setattr("streams.move.host.blocks._BUDGET_S", 0)
    ours = volume(hosts.outside / "a.img", "qcow2")
    await on_nbd(hosts, ours, converted(blank(hosts.outside / "b.img")))
    assert "not shared" in (await hosts.move_guest(dry_run=True)).reason
