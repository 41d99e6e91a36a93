"""How many connections the process's limit of open files allows."""

import contextlib
import resource
from typing import Final, NamedTuple

RESERVED_FILES: Final = 2_048  # for Kafka, links and disks; under a low limit, a quarter of it
_FILES_PER_CONNECTION: Final = 2  # a request may be forwarded to another node


class Capacity(NamedTuple):
    """Numbers of connections, after and before their first authenticated request."""

    admitted: int
    waiting: int

    @property
    def files(self) -> int:
        """The limit of open files that it needs."""
        return RESERVED_FILES + _FILES_PER_CONNECTION * self.admitted + self.waiting

    def within(self, files: int) -> "Capacity":
        """Return what fits a limit."""
        if files >= self.files:
            return self
        free = files - min(RESERVED_FILES, files // 4)
        waiting = min(self.waiting, free // (_FILES_PER_CONNECTION + 1))
        admitted = min(self.admitted, (free - waiting) // _FILES_PER_CONNECTION)
        return Capacity(admitted, waiting)


def raise_file_limit(wanted: int) -> int:
    """Raise this process's soft limit as far as its hard one allows, and return it."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return wanted
    allowed = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    with contextlib.suppress(ValueError, OSError):  # macOS has a further limit
        resource.setrlimit(resource.RLIMIT_NOFILE, (allowed, hard))
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]
