"""One rate limit for the threads of several sessions, so that an idle one wastes none of it."""

import threading

from transport.amst.pacer import Pacer


class SharedPacer(Pacer):
    """A `Pacer` with a lock of its own, because each session's threads hold a different one."""

    def __init__(self) -> None:
        super().__init__()
        self._lock = threading.Lock()

    def set_rate(self, bytes_per_s: float | None, now_ns: int) -> None:
        """See `Pacer`."""
        with self._lock:
            super().set_rate(bytes_per_s, now_ns)

    def book(self, size_bytes: int, now_ns: int) -> int:
        """See `Pacer`."""
        with self._lock:
            return super().book(size_bytes, now_ns)

    def wait_s(self, now_ns: int, turn: int | None = None) -> float:
        """See `Pacer`."""
        with self._lock:
            return super().wait_s(now_ns, turn)
