"""limits.md: the fixed limits. Their names are left out, because those look like settings."""

from dwcp.config.limits import LIMITS
from tests.harness.reference._markdown import table

# The limits under each heading, by the first part of their names.
_AREAS = {
    "Changes and records": ("change", "record", "producer", "erasure"),
    "Keys and locks": ("keys",),
    "Mirror": ("mirror", "batch"),
    "HTTP": ("http",),
    "Moves": ("move",),
    "Files": ("file",),
    "Links": ("link", "listener", "session", "flow", "frame", "hde"),
    "Writes to Kafka": ("append", "deadletter", "baselines", "kafka"),
}
_UNITS = {"s": "s", "ms": "ms", "chars": "characters"}
_BINARY_UNITS = {"GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10}


def amount(name, value):
    """Return a limit's value with the unit that its name ends in."""
    suffix = name.replace(".", "_").rpartition("_")[2]
    if suffix == "bytes":
        fitting = (unit for unit, size in _BINARY_UNITS.items() if value % size == 0)
        unit = next(fitting, "bytes")
        return f"{value // _BINARY_UNITS.get(unit, 1):,} {unit}"
    return f"{value:,}".removesuffix(".0") + (f" {_UNITS[suffix]}" if suffix in _UNITS else "")


def _limits():
    headings = {area: heading for heading, areas in _AREAS.items() for area in areas}
    rows_by_heading = {heading: [] for heading in _AREAS}
    for name, limit in LIMITS.items():
        subject, _, consequence = limit.meaning.partition("; ")
        heading = headings[name.partition(".")[0]]
        rows_by_heading[heading].append((subject, amount(name, limit.value), consequence))
    return "\n\n".join(
        f"## {heading}\n\n{table(('what', 'at most', 'beyond that'), rows)}"
        for heading, rows in rows_by_heading.items()
    )


PARTS = {"limits": _limits}
