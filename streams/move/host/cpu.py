"""The features of a QEMU's CPU. QEMU itself migrates a guest to a CPU that lacks some."""

import contextlib
from collections.abc import Iterable
from typing import Final

from streams.move.host.qmp import CommandError, Monitor
from streams.move.model.disks import Cpu

# They follow from `-smp`, and only newer QEMUs show them among the features.
_TOPOLOGY: Final = frozenset({"ht", "cmp-legacy"})


async def describe_cpu(qemu: Monitor) -> Cpu | None:
    """Return the first CPU. All of a guest's have the same features."""
    cpus = await qemu.ask("query-cpus-fast")
    if not cpus:
        return None
    path = cpus[0]["qom-path"]
    cpu = Cpu(path=path, model=await qemu.ask("qom-get", path=path, property="type"))
    with contextlib.suppress(CommandError):  # only x86 has them
        for word in await qemu.ask("qom-get", path=path, property="feature-words"):
            leaf = f"{word['cpuid-input-eax']:x}.{word.get('cpuid-input-ecx', 0)}"
            cpu.words[f"{leaf}.{word['cpuid-register']}"] = word["features"]
    return cpu


async def feature_names(qemu: Monitor, cpu: Cpu) -> list[str]:
    """Return the features of an x86 CPU as `-cpu` names them. It takes a command for each."""
    expanded = await qemu.ask("query-cpu-model-expansion", type="static", model={"name": "base"})
    return await present_features(qemu, cpu, expanded["model"]["props"].keys() - _TOPOLOGY)


async def present_features(qemu: Monitor, cpu: Cpu, names: Iterable[str]) -> list[str]:
    """Return those of these features that a CPU has."""
    present = []
    for name in names:
        with contextlib.suppress(CommandError):  # this QEMU does not know it
            if await qemu.ask("qom-get", path=cpu.path, property=name) is True:
                present.append(name)
    return present
