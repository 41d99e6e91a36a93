"""Reads the stored reports of groups' failovers. Pure.

A report keeps the fields with which it was stored. What it lacks was not checked, and is unknown.
"""

from typing import Any, cast

from streams.mirror.model.group_rows import FailoverReport, SyncState

_Json = dict[str, Any]


def read_failover_report(stored: _Json) -> FailoverReport:
    """Return a stored report with all of today's fields."""
    groups = [_group(row) for row in stored["groups"]]
    defaults = {
        "name": stored["group"],
        "warnings": [],
        "exact": False,
        "may_repeat": None,
        "skipped": sum(entry.get("skipped", 0) for row in groups for entry in row["partitions"]),
    }
    return cast("FailoverReport", defaults | stored | {"groups": groups})


def _group(row: _Json) -> _Json:
    unknown: _Json = {"state": SyncState.UNKNOWN, "reason": ""}
    texts = {key: row.get(key) or "" for key in ("error", "left_out", "doubt")}
    partitions = [_partition(entry) for entry in row["partitions"]]
    return unknown | row | texts | {"partitions": partitions}


def _partition(entry: _Json) -> _Json:
    defaults: _Json = {"home_topic": "", "home_committed": None}
    if "target" in entry:  # reported by a standby
        defaults |= {
            "home_offset": entry["offset"],
            "metadata": "",
            "may_repeat": None,
            "error": "",
            "warning": "",
        }
    return defaults | entry
