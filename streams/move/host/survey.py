"""Looks at a QEMU's disks on this host, without changing them."""

import contextlib
import errno
import hashlib
import os
import re
import socket
import stat
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Final

import psutil
import xxhash

from schemas.errors import MoveError
from streams.move.host import locks, qcow2
from streams.move.host.cpu import describe_cpu
from streams.move.host.qmp import CommandError, Monitor
from streams.move.host.tasks import in_thread
from streams.move.model.disks import Disk, FileFacts, Image, Survey, parse_disks, parse_storages
from streams.move.model.pages import EXTENT_BYTES, PAGE_BYTES

_EXPORTS_FROM: Final = (5, 2)
_THREADED_EXPORTS_FROM: Final = (9, 0)
_MARKS_MAX: Final = 4_096
_BLANK_EXTENTS: Final = 64  # a disk that begins with so many extents of zeros counts as empty
_LOCAL_FILE_SYSTEMS: Final = frozenset(
    {"apfs", "btrfs", "ext2", "ext3", "ext4", "f2fs", "overlay", "tmpfs", "xfs", "zfs"}
)
# Headers and partition tables, then ever wider steps. They do not depend on the file's size.
_SAMPLED_PAGES: Final = (*range(64), *(step << power for power in range(5, 28) for step in (2, 3)))


async def survey_qemu(qemu: Monitor, folder: Path, first_mark: int | None = None) -> Survey:
    """Describe a QEMU. Raises `MoveError` if a disk's name no longer leads to its file."""
    release = (await qemu.ask("query-version"))["qemu"]
    version = (release["major"], release["minor"])
    nodes = await qemu.ask("query-named-block-nodes")
    storages = parse_storages(await qemu.ask("query-blockstats"), nodes)
    disks = parse_disks(await qemu.ask("query-block"), storages if version >= _EXPORTS_FROM else {})
    memory = await qemu.ask("query-memory-size-summary")
    for disk in disks:
        for image in disk.images:
            if not image.is_network:
                await in_thread(_locate, image, qemu.pid, folder, first_mark)
        disk.images[0].may_differ = await in_thread(_is_read_only_with_data, disk.images[0])
    if _EXPORTS_FROM <= version < _THREADED_EXPORTS_FROM and await qemu.ask("query-iothreads"):
        await _mark_fragile(qemu, disks)
    return Survey(
        host=_host(),
        memory_bytes=memory.get("base-memory"),
        machine=await qemu.ask("qom-get", path="/machine", property="type"),
        devices=await _device_types(qemu),
        disks=disks,
        cpu=await describe_cpu(qemu),
        migrates_bitmaps=await qemu.has_capability("dirty-bitmaps"),
        ignores_shared_memory=await qemu.has_capability("x-ignore-shared"),
    )


def examine(name: str, first_mark: int | None = None) -> FileFacts:
    """Return what a file is like now."""
    path = Path(name)
    sample = None
    mark = None
    with contextlib.suppress(PermissionError), path.open("rb") as file:
        sample = [_page_hash(file.fileno(), page) for page in _SAMPLED_PAGES]
        if first_mark is not None:
            start = locks.find_lock(file.fileno(), first_mark, _MARKS_MAX)
            mark = start if start is not None and start >= first_mark else None
    found = path.stat()
    is_device = not stat.S_ISREG(found.st_mode)
    return FileFacts(
        identity=identity(found),
        size_bytes=found.st_size,
        modified_ns=found.st_mtime_ns,
        is_device=is_device,
        is_local=not is_device and _is_local(path),
        mark=mark,
        sample=sample,
    )


def identity(file: os.stat_result) -> str:
    """Return what all names of a file on this host have in common."""
    return f"{_host()}/{file.st_dev}/{file.st_ino}"


async def digest(name: str) -> bytes:
    """Hash a file's content, whichever of its zeros are holes."""
    total = hashlib.sha256()
    with await in_thread(Path(name).open, "rb") as file:
        parts = (
            hashlib.sha256(b"%d:%b" % (offset, content)).digest() if content else b""
            for offset, content in _allocated_extents(file.fileno())
        )
        while (part := await in_thread(lambda: next(parts, None))) is not None:
            total.update(part)
    return total.digest()


def serves_one_host(folder: Path) -> bool:
    """Tell whether no other host can see a folder."""
    return _is_local(folder.resolve())


def own_host_ids() -> list[str]:
    """Return an id of this host that outlasts a container, and one that outlasts a reboot."""
    name = socket.gethostname()
    with contextlib.suppress(OSError):
        name += "/" + Path("/etc/machine-id").read_text().strip()
    return [_host(), hashlib.sha256(name.encode()).hexdigest()]


def is_blank(descriptor: int) -> bool:
    """Tell whether an image is as `truncate` or `qemu-img create` left it."""
    extents = islice(_allocated_extents(descriptor), _BLANK_EXTENTS)
    return qcow2.is_unwritten(descriptor) or not any(content for _, content in extents)


async def _mark_fragile(qemu: Monitor, disks: list[Disk]) -> None:
    # An export can have a thread too, which QEMU does not show.
    threaded = {export["node-name"] for export in await qemu.ask("query-block-exports")}
    threaded_in_pause = set(threaded)
    for disk in disks:
        if disk.qdev and await _has_io_thread(qemu, disk.qdev):
            threaded |= disk.nodes
            if not disk.qdev.endswith("/virtio-backend"):
                threaded_in_pause |= disk.nodes
    for disk in disks:  # those with a common backing node are in one thread
        disk.has_fragile_exports = not threaded.isdisjoint(disk.nodes)
        disk.may_read_paused = threaded_in_pause.isdisjoint(disk.nodes)


async def _has_io_thread(qemu: Monitor, qdev: str) -> bool:
    """Ask a device, or else its controller."""
    path = qdev if qdev.startswith("/") else f"/machine/peripheral/{qdev}"
    with contextlib.suppress(CommandError):
        return bool(await qemu.ask("qom-get", path=path, property="iothread"))
    with contextlib.suppress(CommandError):
        bus = await qemu.ask("qom-get", path=path, property="parent_bus")
        return bool(await qemu.ask("qom-get", path=bus.rpartition("/")[0], property="iothread"))
    return False


async def _device_types(qemu: Monitor) -> list[str]:
    types = ["CPU" for _ in await qemu.ask("query-cpus-fast")]
    for container in ("/machine/peripheral", "/machine/peripheral-anon"):
        for member in await qemu.ask("qom-list", path=container):
            types += re.findall(r"^child<(.+)>$", member["type"])
    return types


def _is_read_only_with_data(image: Image) -> bool:
    if image.is_writable or image.facts is None or image.facts.sample is None:
        return False
    with Path(image.name).open("rb") as file:
        return not is_blank(file.fileno())


def _locate(image: Image, pid: int, folder: Path, first_mark: int | None) -> None:
    """Add to an image what the host knows of its file."""
    opened = locks.open_files(pid)
    path = Path(image.name)
    if not path.is_absolute():
        # QEMU may have changed its directory since, as with -daemonize.
        parts = tuple(part for part in path.parts if part != "..")
        matches = [file for file in opened if file.parts[-len(parts) :] == parts]
        if opened and (direct := Path(f"/proc/{pid}/cwd", path).resolve()) in opened:
            matches = [direct]
        if len(matches) != 1:
            if image.is_writable:
                raise MoveError(f"{path}: start QEMU with its disks' absolute paths")
            return
        path = matches[0]
    path = path.resolve()
    image.name = str(path)
    with contextlib.suppress(FileNotFoundError, PermissionError):
        image.facts = examine(image.name, first_mark)
    if image.facts is None or image.facts.is_device:  # QEMU may have a /dev of its own
        is_replaced = Path(f"{path} (deleted)") in opened
    else:
        is_replaced = bool(opened) and image.facts.identity not in map(identity, opened.values())
    if is_replaced and image.is_writable:
        raise MoveError(f"{path} was deleted or replaced after QEMU opened it: restart that QEMU")
    if is_replaced:  # such as firmware after a package upgrade
        image.facts = None
    elif path.is_relative_to(folder.resolve()):
        image.in_folder = str(path.relative_to(folder.resolve()))


def _allocated_extents(descriptor: int) -> Iterator[tuple[int, bytes]]:
    """Yield offset and content of the extents that are no holes, without trailing zeros."""
    offset = 0
    while True:
        try:
            offset = os.lseek(descriptor, offset, os.SEEK_DATA) // EXTENT_BYTES * EXTENT_BYTES
        except OSError as error:
            if error.errno == errno.ENXIO:  # else holes are unknown here, and are read
                return
        content = os.pread(descriptor, EXTENT_BYTES, offset)
        if not content:
            return
        yield offset, content.rstrip(b"\0")
        offset += EXTENT_BYTES


def _page_hash(descriptor: int, page: int) -> int:
    offset = page * PAGE_BYTES
    if hasattr(os, "posix_fadvise"):
        # Another host may write this disk. Read no cached page, and leave none for the guest.
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_RANDOM)
        os.posix_fadvise(descriptor, offset, PAGE_BYTES, os.POSIX_FADV_DONTNEED)
    content = os.pread(descriptor, PAGE_BYTES, offset).rstrip(b"\0")
    if hasattr(os, "posix_fadvise"):
        os.posix_fadvise(descriptor, offset, PAGE_BYTES, os.POSIX_FADV_DONTNEED)
    return xxhash.xxh32_intdigest(content) if content else 0


def _is_local(path: Path) -> bool:
    types = {Path(mount.mountpoint): mount.fstype for mount in psutil.disk_partitions(all=True)}
    own_type = next((types[place] for place in (path, *path.parents) if place in types), None)
    return own_type in _LOCAL_FILE_SYSTEMS and "nfsd" not in types.values()


def _host() -> str:
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return socket.gethostname()
