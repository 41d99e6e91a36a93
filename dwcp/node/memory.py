"""How much of its memory budget this process uses."""

import resource
from collections.abc import Iterator
from itertools import product
from pathlib import Path, PurePosixPath
from typing import Final, TypedDict

import psutil

from streams.monitoring.problems import Problem, ProblemKind, Severity

HIGH_SHARE: Final = 0.85  # of the budget
_UNLIMITED_BYTES: Final = 1 << 62  # cgroup v1 writes "no limit" as a number above this


class MemoryUse(TypedDict):
    """`memory` of the status. `source` names the budget, and `error` says why it is unknown."""

    used_bytes: int
    budget_bytes: int | None
    source: str
    error: str


def memory_problems(memory: MemoryUse, details: str = "") -> Iterator[Problem]:
    """Say that the budget is nearly used up, or unknown. `details` follow the figures."""
    used_bytes, budget_bytes = memory["used_bytes"], memory["budget_bytes"]
    if memory["error"]:
        yield Problem("memory", ProblemKind.MEMORY_UNKNOWN, Severity.DEGRADED, memory["error"])
    if budget_bytes is not None and used_bytes >= HIGH_SHARE * budget_bytes:
        cause = (
            f"{used_bytes >> 20:,} of {budget_bytes >> 20:,} MiB are in use ({memory['source']})"
        )
        remedy = (
            "raise it or add nodes, and then restart this node: it keeps memory that it has used"
        )
        yield Problem("memory", ProblemKind.MEMORY_HIGH, Severity.DEGRADED, cause + details, remedy)


def memory_json(budget_mib: int | None, root: Path = Path("/")) -> MemoryUse:
    """Return the use of the budget that is nearest to its end; without any, the resident bytes.

    Only this process counts. Its cgroup may also hold a page cache, a broker or a whole build.
    """
    usage, error = psutil.Process().memory_info(), ""
    # Each with the figure that the kernel compares with it.
    budgets = [] if budget_mib is None else [("memory.budget_mib", usage.rss, budget_mib << 20)]
    for name, used_bytes in (("RLIMIT_DATA", getattr(usage, "data", 0)), ("RLIMIT_AS", usage.vms)):
        limit_bytes, _ = resource.getrlimit(getattr(resource, name))
        if limit_bytes != resource.RLIM_INFINITY:
            budgets.append((name, used_bytes, limit_bytes))
    try:
        budgets += [("the cgroup's limit", usage.rss, limit) for limit in _cgroup_limits(root)]
    except (OSError, ValueError) as failure:
        if budget_mib is None:
            error = f"the cgroup's limit cannot be read ({failure}): set memory.budget_mib"
    if not budgets:
        return {"used_bytes": usage.rss, "budget_bytes": None, "source": "", "error": error}
    source, used_bytes, budget_bytes = max(budgets, key=lambda row: row[1] / max(row[2], 1))
    return {
        "used_bytes": used_bytes,
        "budget_bytes": budget_bytes,
        "source": source,
        "error": error,
    }


def _cgroup_limits(root: Path) -> Iterator[int]:
    """Yield the limits of our cgroup and those above it. A container sees its own as the root."""
    for line in _text(root / "proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers:
            # Above `memory.high`, which is systemd's MemoryHigh, the kernel throttles us.
            mount, names = root / "sys/fs/cgroup", ["memory.max", "memory.high"]
        elif "memory" in controllers.split(","):
            mount, names = root / "sys/fs/cgroup/memory", ["memory.limit_in_bytes"]
        else:
            continue
        group = PurePosixPath(path.lstrip("/"))
        for folder, name in product((group, *group.parents), names):
            text = _text(mount / folder / name)
            if text not in ("", "max") and int(text) < _UNLIMITED_BYTES:
                yield int(text)


def _text(path: Path) -> str:
    try:
        return path.read_text().strip()
    except FileNotFoundError:
        return ""
