"""Limits how fast a guest writes its disks, and gives it its own limits back."""

from collections.abc import Collection, Mapping
from typing import Final

from streams.move.host.notes import Limits
from streams.move.host.qmp import Monitor, is_own, own_name

_BYTES_S_MIN: Final = 16 << 10


async def read_limits(qemu: Monitor, devices: Collection[str]) -> dict[str, Limits]:
    """Return the limits of these devices, as `block_set_io_throttle` takes them."""
    return {
        device["qdev"]: {
            name: value
            for name, value in device["inserted"].items()
            if name.startswith(("bps", "iops", "group"))
        }
        for device in await qemu.ask("query-block")
        if device.get("qdev") in devices and "inserted" in device
    }


async def limit_writes(
    qemu: Monitor, move_id: str, before: Mapping[str, Limits], bytes_s: float
) -> None:
    """Share a rate among devices. None gets more than it had."""
    for number, (device, limits) in enumerate(before.items()):
        share = max(_BYTES_S_MIN, int(bytes_s / len(before)))
        key = "bps" if limits["bps"] else "bps_wr"  # QEMU takes only one of the two
        lower = {name: value for name, value in limits.items() if not name.startswith(f"{key}_max")}
        lower[key] = min(share, int(limits[key]) or share)
        lower["group"] = own_name(move_id, number)
        await qemu.ask("block_set_io_throttle", id=device, **lower)


async def restore_limits(qemu: Monitor, move_id: str, before: Mapping[str, Limits]) -> None:
    """Take back `limit_writes`."""
    for device, limits in (await read_limits(qemu, before)).items():
        if is_own(str(limits.get("group")), move_id):
            await qemu.ask("block_set_io_throttle", id=device, **before[device])
