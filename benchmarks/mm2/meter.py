"""What a replicator's processes, the brokers and the rest of the machine use."""

import contextlib
import time
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

import psutil

from benchmarks.mm2.site import Row


class Meter:
    """Watches processes, with the children that they have now."""

    def __init__(self, pids: Sequence[int], kafka_pids: Sequence[int]) -> None:
        parents = [psutil.Process(pid) for pid in pids]
        children = [child for parent in parents for child in parent.children(recursive=True)]
        self._processes = parents + children
        self._brokers = [psutil.Process(pid) for pid in kafka_pids]
        here = psutil.Process()
        self._ours = [here, *here.children(recursive=True)]
        self._compilers = [thread for pid in pids for thread in _compiler_threads(pid)]

    def mark(self) -> dict[str, float]:
        """Return the time, and the CPU seconds used until then."""
        host = psutil.cpu_times()
        return {
            "s": time.monotonic(),
            "cpu_s": _cpu_s(self._processes),
            "kafka_cpu_s": _cpu_s(self._brokers),
            "others_cpu_s": host.user + host.nice + host.system - _cpu_s(self._ours),
            "compiler_cpu_s": sum(map(_thread_cpu_s, self._compilers)),
        }

    def memory_mb(self) -> int:
        """Return the resident memory."""
        return round(sum(process.memory_info().rss for process in self._processes) / 1e6)

    def row(self, before: Mapping[str, float], after: Mapping[str, float]) -> Row:
        """Return the figures that all rows have."""
        spent = {name: after[name] - before[name] for name in before}
        return {
            "seconds": round(spent["s"], 2),
            "cores": round(spent["cpu_s"] / spent["s"], 3),
            "kafka_cores": round(spent["kafka_cpu_s"] / spent["s"], 2),
            "others_cores": round(spent["others_cpu_s"] / spent["s"], 2),
            "compiler_cores": round(spent["compiler_cpu_s"] / spent["s"], 2),
            "memory_mb": self.memory_mb(),
        }


def _cpu_s(processes: Iterable[psutil.Process]) -> float:
    total_s = 0.0
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            times = process.cpu_times()
            total_s += times.user + times.system
    return total_s


def _compiler_threads(pid: int) -> list[Path]:
    """Return Java's just-in-time compilers, on Linux: their CPU shows how warm a JVM is."""
    threads = []
    for thread in Path(f"/proc/{pid}/task").glob("*"):
        with contextlib.suppress(OSError):  # it has ended
            if "CompilerThre" in (thread / "comm").read_text():
                threads.append(thread)
    return threads


def _thread_cpu_s(thread: Path) -> float:
    try:
        return int((thread / "schedstat").read_text().split()[0]) / 1e9
    except OSError:
        return 0.0
