"""Tells whether the event loop lacked CPU, so that its speed is not taken for a link's."""

import time
from pathlib import Path
from typing import Final

_SCHEDSTAT: Final = Path("/proc/thread-self/schedstat")
_WAITING_SHARE_MAX: Final = 0.5  # probes of 250 Mbit/s began to fall short at about 0.65
_BUSY_SHARE_MAX: Final = 0.9


def waited_ns() -> int:
    """Return how long this thread has waited for a core; 0 where the kernel does not tell."""
    try:
        return int(_SCHEDSTAT.read_bytes().split()[1])
    except (OSError, IndexError, ValueError):
        return 0


class CpuWatch:
    """Watches the calling thread from now on."""

    def __init__(self) -> None:
        self._began_ns = time.monotonic_ns()
        self._ran_ns = time.thread_time_ns()
        self._waited_ns = waited_ns()

    def lacked_cpu(self) -> bool:
        """Tell whether the thread has often waited for a core, or was hardly ever idle."""
        elapsed_ns = max(1, time.monotonic_ns() - self._began_ns)
        waiting = (waited_ns() - self._waited_ns) / elapsed_ns
        running = (time.thread_time_ns() - self._ran_ns) / elapsed_ns
        return waiting > _WAITING_SHARE_MAX or waiting + running > _BUSY_SHARE_MAX
