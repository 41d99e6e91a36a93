"""A guest's disks as QEMU and their host describe them, and what a move does with each. Pure.

Disks are paired by device, so their file names and formats may differ. A move writes only files in
the target's `move.folder`, and never their backing files. It copies a read-only disk only if the
target's is empty, or if both are raw. Any other disk must be shared, or equal already.

Two kinds of disk lengthen the pause, because they are compared whole in it: a writable copy outside
`move.folder`, and a file on shared storage that passes no locks between hosts.
"""

import json
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from enum import Enum, auto
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from pydantic import BaseModel

from schemas.errors import MoveError

SHARE_OR_COPY: Final = "put it on shared storage, or give the waiting QEMU a file in move.folder"
_RAW: Final = ("raw", "file")  # the second where QEMU was given no format
_FILE_DRIVERS: Final = ("file", "host_device", "host_cdrom")
_NETWORK_DRIVERS: Final = ("gluster", "http", "https", "iscsi", "iser", "nbd", "nfs", "rbd", "ssh")
_PROTOCOL: Final = re.compile(r"[^/:]+:")
_HOST_BOUND: Final = re.compile(r"\b(unix|localhost|127(\.\d+){3})\b|[\[\"]::1[\]\"]")
_FLASH: Final = re.compile(r"/machine/\w+\.flash\d")
_NAMED_DEVICE: Final = re.compile(r"[^/]|/machine/peripheral/")
_ATTRIBUTE_CACHE_NS: Final = 120 * 10**9  # twice as long as NFS may show an old mtime
_ALLOCATED_SHARE_MIN: Final = 0.9  # of a shared file's blocks, the newest may not show yet


class FileFacts(BaseModel):
    """What a node sees of a file.

    Attributes:
        identity: Kernel boot, device and inode.
        is_local: Its file system serves no other host.
        mark: Offset of the lock that the move's source holds on it. Hosts that share the file see
            the same one.
        sample: Hashes of some pages, 0 for a page of zeros. None if the node may not read it.
    """

    identity: str
    size_bytes: int
    modified_ns: int
    is_device: bool
    is_local: bool
    mark: int | None = None
    sample: list[int] | None = None


class Storage(BaseModel):
    """The node through which QEMU reads and writes an image's bytes, below its format.

    Attributes:
        content_node: Shows the image as the guest sees it. None unless that node is read-only.
        depth: The image's place in its backing chain, from 1 at the top.
    """

    node: str
    driver: str
    content_node: str | None = None
    depth: int = 1

    @property
    def may_cache(self) -> bool:
        """Whether a waiting QEMU that reads it too early may keep stale blocks or a stale size."""
        return self.driver != "nbd"


StorageChains = Mapping[str, Sequence[Storage | None]]  # by top node, from the top image down


class Image(BaseModel):
    """A disk's top image, or one that it depends on.

    Attributes:
        name: A path, or the address of a network disk.
        in_folder: Its path below `move.folder`, if it lies there.
        facts: None for a network disk, and for a file that the node cannot see.
        may_differ: It is the top image of a read-only disk, and holds data. Seed images are often
            made anew on each host.
        storage: None for an unknown driver or a QEMU before 5.2.
    """

    name: str
    format: str
    is_network: bool
    is_writable: bool
    allocated_bytes: int
    in_folder: str | None = None
    facts: FileFacts | None = None
    may_differ: bool = False
    storage: Storage | None = None

    @property
    def is_raw(self) -> bool:
        """Whether the file is what the guest sees."""
        return self.format in _RAW

    @property
    def is_copyable(self) -> bool:
        """Whether it is a raw file in `move.folder`."""
        return self.in_folder is not None and self.is_raw


class Disk(BaseModel):
    """An entry of `query-block`, with its top image first.

    Attributes:
        has_fragile_exports: An I/O thread serves it, in a QEMU that may then abort when a client
            leaves an NBD export, or when a node is added.
        may_read_paused: It is not fragile in a pause, for which virtio-blk leaves its thread.
    """

    drive: str
    qdev: str
    size_bytes: int
    images: list[Image]
    node: str
    has_snapshots: bool
    persistent_bitmaps: list[str] = []
    has_fragile_exports: bool = False
    may_read_paused: bool = True

    @property
    def nodes(self) -> set[str]:
        """The top node, and the storage nodes below it."""
        return {self.node, *(image.storage.node for image in self.images if image.storage)}

    @property
    def written_images(self) -> list[Image]:
        """The files that a write to it changes: the top image, and that one's data files."""
        top, *below = self.images
        return [top, *(image for image in below if image.is_writable)]

    @property
    def data_bytes(self) -> int:
        """About how much of it is no hole."""
        if any(image.facts is None or image.facts.is_device for image in self.images):
            return self.size_bytes
        return min(self.size_bytes, sum(image.allocated_bytes for image in self.images))

    @property
    def is_flash(self) -> bool:
        """Whether it is firmware, whose content QEMU sends with the memory."""
        return _FLASH.fullmatch(self.qdev) is not None


class Cpu(BaseModel):
    """A guest's CPU. `words` has the feature bits of x86, by CPUID leaf and register."""

    path: str
    model: str
    words: dict[str, int] = {}

    @property
    def follows_host(self) -> bool:
        """Whether equal options give other features on other hardware."""
        return self.model.startswith(("host-", "max-"))

    def covers(self, other: "Cpu") -> bool:
        """Tell whether this CPU has every feature bit of another."""
        return not any(bits & ~self.words.get(word, 0) for word, bits in other.words.items())


class Survey(BaseModel):
    """One end's QEMU. `host` changes with each boot of the kernel."""

    host: str
    memory_bytes: int | None
    machine: str
    devices: list[str]
    disks: list[Disk]
    cpu: Cpu | None = None
    migrates_bitmaps: bool = False
    ignores_shared_memory: bool = False

    @property
    def images(self) -> list[Image]:
        """Those of all disks."""
        return [image for disk in self.disks for image in disk.images]

    def disk_to_write(self, name: str) -> Disk:
        """Return the disk with this top image. Raises `MoveError` unless a move may write it."""
        disk = next((disk for disk in self.disks if disk.images[0].name == name), None)
        if disk is None or not _may_be_written(disk):
            raise MoveError(f"{name} is no disk of the waiting QEMU in move.folder")
        uses = Counter(image.facts.identity for image in self.images if image.facts)
        for image in disk.written_images:
            if image.facts and uses[image.facts.identity] > 1:
                raise MoveError(
                    f"the waiting QEMU uses {image.name} twice: give each disk its own file"
                )
        return disk


class Action(Enum):
    """What makes the target's image equal to the source's."""

    NONE = auto()  # shared
    COPY = auto()
    COMPARE = auto()  # must be equal already
    SAMPLE = auto()  # must be shared, but only QEMU can read it
    WARN = auto()  # read-only, and of another size


class Step(NamedTuple):
    """The plan for one image of our `disk`. Copying its top image covers all of it."""

    action: Action
    ours: Image
    theirs: Image
    disk: Disk


def parse_storages(
    statistics: Sequence[Mapping[str, Any]], nodes: Sequence[Mapping[str, Any]]
) -> StorageChains:
    """Read the answers to `query-blockstats` and `query-named-block-nodes`."""
    drivers = {node["node-name"]: node["drv"] for node in nodes}
    read_only = {node["node-name"] for node in nodes if node["ro"]}
    inserted = [top for top in statistics if "node-name" in top]
    return {top["node-name"]: [*_parse_chain(top, drivers, read_only)] for top in inserted}


def parse_disks(
    devices: Sequence[Mapping[str, Any]], storages: StorageChains = MappingProxyType({})
) -> list[Disk]:
    """Read the answer to `query-block`. Drives without a medium are left out."""
    return [
        Disk(
            drive=device.get("device", ""),
            qdev=device.get("qdev", ""),
            size_bytes=medium["image"]["virtual-size"],
            images=[
                *_parse_images(
                    medium["image"],
                    storages.get(medium["node-name"], ()),
                    is_writable=not medium["ro"],
                )
            ],
            node=medium["node-name"],
            has_snapshots="snapshots" in medium["image"],
            persistent_bitmaps=[
                bitmap["name"] for bitmap in medium.get("dirty-bitmaps", ()) if bitmap["persistent"]
            ],
        )
        for device in devices
        if (medium := device.get("inserted"))
    ]


def plan_steps(ours: Survey, theirs: Survey) -> list[Step]:
    """Pair the disks by device, and decide on each image. Raises `MoveError` for a mismatch."""
    if ours.memory_bytes != theirs.memory_bytes:
        raise MoveError(
            f"the guest has {ours.memory_bytes} bytes of memory and the waiting QEMU "
            f"{theirs.memory_bytes}: start both with the same options (-m)"
        )
    if ours.machine != theirs.machine:
        raise MoveError(
            f"the guest is a {ours.machine} and the waiting QEMU a {theirs.machine}: "
            "start both with the same options (-machine)"
        )
    if ours.ignores_shared_memory != theirs.ignores_shared_memory:
        end = "the guest" if ours.ignores_shared_memory else "the waiting QEMU"
        raise MoveError(
            f"only {end} has the capability x-ignore-shared: "
            "turn it off with `migrate-set-capabilities`"
        )
    steps: list[Step] = []
    for disk in ours.disks:
        if (other := _partner(disk, theirs.disks)) is not None:
            steps += _disk_steps(disk, other, is_same_host=ours.host == theirs.host)
    return steps


def missing_devices(ours: Survey, theirs: Survey) -> list[str]:
    """Return the types of CPUs and devices that the waiting QEMU has too few of."""
    return sorted(Counter(ours.devices) - Counter(theirs.devices))


def not_shared(ours: Image, theirs: Image) -> MoveError:
    """Return the refusal of an image that is neither shared nor copied."""
    remedy = SHARE_OR_COPY if theirs.in_folder is None else "share it, or make both files equal"
    return MoveError(
        f"{ours.name} is neither copied nor shared, "
        f"and the waiting QEMU has another file at {theirs.name}: {remedy}"
    )


def differing_share(before: Sequence[int], theirs: Sequence[int], after: Sequence[int]) -> float:
    """Return the share of pages with data that surely differ at the target.

    Our pages were hashed before and after the target's, because the guest writes meanwhile.
    """
    differ = [
        other not in (first, last) and (first == last or other == 0)
        for first, other, last in zip(before, theirs, after, strict=False)
        if first or other or last
    ]
    return sum(differ) / max(1, len(differ))


def may_be_one_file(ours: FileFacts, theirs: FileFacts) -> bool:
    """Tell whether storage that passes no locks between hosts may show one file to both."""
    is_as_recent = abs(ours.modified_ns - theirs.modified_ns) < _ATTRIBUTE_CACHE_NS
    return is_as_recent and not (ours.is_local and theirs.is_local)


def _parse_chain(
    top: Mapping[str, Any], drivers: Mapping[str, str], read_only: set[str], depth: int = 1
) -> Iterator[Storage | None]:
    lowest = top
    while "parent" in lowest:  # QEMU's word here for the node below
        lowest = lowest["parent"]
    node = lowest.get("node-name", "")
    is_known = drivers.get(node) in (*_FILE_DRIVERS, *_NETWORK_DRIVERS)
    content_node = top["node-name"] if top.get("node-name") in read_only else None
    if is_known:
        yield Storage(node=node, driver=drivers[node], content_node=content_node, depth=depth)
    else:
        yield None
    if "backing" in top:
        yield from _parse_chain(top["backing"], drivers, read_only, depth + 1)


def _parse_images(
    image: Mapping[str, Any], storages: Sequence[Storage | None], *, is_writable: bool
) -> Iterator[Image]:
    name = image["filename"]
    image_format = image["format"]
    if name.startswith("json:"):  # opened with options that a file name cannot express
        options = json.loads(name.removeprefix("json:"))
        while isinstance(options.get("file"), dict):
            options = options["file"]
        if options.get("driver") in _FILE_DRIVERS:
            name = options["filename"]
            image_format += " with options"
    parsed = Image(
        name=name,
        format=image_format,
        is_network=_PROTOCOL.match(name) is not None,
        is_writable=is_writable,
        allocated_bytes=image.get("actual-size", 0),
        storage=storages[0] if storages else None,
    )
    yield parsed
    details = image.get("format-specific", {}).get("data", {})
    extents = [extent["filename"] for extent in details.get("extents", [])]
    for data_file in (details.get("data-file"), *extents):
        if data_file not in (None, name):
            yield parsed.model_copy(update={"name": data_file})
    if "backing-image" in image:
        yield from _parse_images(image["backing-image"], storages[1:], is_writable=False)


def _partner(disk: Disk, others: Sequence[Disk]) -> Disk | None:
    """Return the target's disk on the same device; None for a drive that no device uses."""
    by_device = next((other for other in others if disk.qdev and other.qdev == disk.qdev), None)
    by_drive = next((other for other in others if disk.drive and other.drive == disk.drive), None)
    if by_device is not None and _NAMED_DEVICE.match(disk.qdev):
        return by_device
    # A device without an id is numbered by its place on the command line.
    if by_device is not None and by_drive is not None and by_device is not by_drive:
        raise MoveError(
            f"the waiting QEMU has the drive {disk.drive} on another device: "
            "start both with the same options, in the same order"
        )
    partner = by_device or by_drive
    if partner is None and disk.qdev:
        raise MoveError(
            f"the waiting QEMU has no disk in {disk.drive or disk.qdev}: "
            "start both with the same options"
        )
    return partner


def _disk_steps(disk: Disk, other: Disk, *, is_same_host: bool) -> Iterator[Step]:
    top = disk.images[0]
    if disk.size_bytes != other.size_bytes:
        if other.images[0].may_differ and not (top.is_writable or disk.is_flash):
            yield Step(Action.WARN, top, other.images[0], disk)
            return
        raise MoveError(f"the target's {other.images[0].name} must have {disk.size_bytes:,} bytes")
    if _is_copied(disk, other):
        yield Step(Action.COPY, top, other.images[0], disk)
        return
    if len(disk.images) != len(other.images):
        raise not_shared(top, other.images[0])
    if disk.is_flash:
        return
    for ours, theirs in zip(disk.images, other.images, strict=True):
        if ours.is_network or theirs.is_network:
            action = _network_action(ours, theirs, is_same_host=is_same_host)
        else:
            action = _file_action(ours, theirs)
        yield Step(action, ours, theirs, disk)


def _may_be_written(disk: Disk) -> bool:
    return all(image.in_folder is not None and image.facts for image in disk.written_images)


def _is_copied(disk: Disk, other: Disk) -> bool:
    ours = disk.images[0]
    theirs = other.images[0]
    if ours.facts is None or _is_one_file(ours, theirs) or not _may_be_written(other):
        return False
    if ours.is_writable:
        return True
    # Equal read-only disks of another format can be unequal files, and serve other guests.
    is_comparable = ours.is_copyable and theirs.is_copyable
    return not disk.is_flash and (is_comparable or not theirs.may_differ)


def _is_one_file(ours: Image, theirs: Image) -> bool:
    here = ours.facts
    there = theirs.facts
    if here is None or there is None:
        return False
    return here.identity == there.identity or (here.mark is not None and here.mark == there.mark)


def _network_action(ours: Image, theirs: Image, *, is_same_host: bool) -> Action:
    if ours.name == theirs.name and (is_same_host or not _HOST_BOUND.search(ours.name)):
        return Action.SAMPLE
    if not ours.is_writable and theirs.is_network:
        return Action.SAMPLE
    raise MoveError(
        f"{ours.name} may not be the target's {theirs.name}: "
        "give both QEMUs the same address, one that leads to the same server from both hosts"
    )


def _file_action(ours: Image, theirs: Image) -> Action:
    if _is_one_file(ours, theirs):
        return Action.NONE
    here = ours.facts
    there = theirs.facts
    if here is not None and there is not None:
        is_readable = here.sample is not None and there.sample is not None
        will_diverge = ours.is_writable and here.is_local and there.is_local
        if will_diverge and (ours.in_folder is not None or not is_readable):
            raise not_shared(ours, theirs)
        if is_readable:
            return Action.COMPARE
    is_emptier = theirs.allocated_bytes < ours.allocated_bytes * _ALLOCATED_SHARE_MIN
    if is_emptier or (ours.is_writable and ours.in_folder is not None):
        raise not_shared(ours, theirs)
    return Action.SAMPLE
