"""Reads the rows that other nodes send, and fills in the fields that older releases lack. Pure.

All other code relies on the declared types. What an older node has not measured becomes unknown.
"""

from collections.abc import Iterable
from typing import Any, cast

from streams.mirror.model.group_rows import FailoverReport, GroupOffsets, SyncState
from streams.mirror.model.problems import Problem
from streams.mirror.model.readiness_rows import RegionView, empty_view
from streams.mirror.model.topic_rows import LeftOutTopic, TopicRow, no_forecast

_Json = dict[str, Any]


def read_topics(rows: Iterable[_Json], region: str) -> list[TopicRow]:
    """Read the `topics` that a node of `region` answers to `GET /mirror`."""
    topics = []
    for row in rows:
        partitions = {number: _partition(entry) for number, entry in row["partitions"].items()}
        topics.append(_topic(row, region) | {"partitions": partitions})
    return cast("list[TopicRow]", topics)


def read_left_out(answer: _Json) -> list[LeftOutTopic]:
    """Read the `left_out` of a status or a view."""
    return [{"is_copy": False} | row for row in answer.get("left_out", ())]


def read_groups(rows: Iterable[_Json]) -> list[GroupOffsets]:
    """Read the `groups` that a node answers to `GET /mirror/groups`."""
    return cast("list[GroupOffsets]", [_group(row) for row in rows])


def read_failover_report(report: _Json) -> FailoverReport:
    """Read a report that a node has answered or stored."""
    unknown: _Json = {"state": SyncState.UNKNOWN, "reason": ""}
    groups = [unknown | _group(row) for row in report["groups"]]
    added = {
        "name": report["group"],
        "warnings": [],
        "exact": False,
        "may_repeat": None,
        "skipped": sum(entry.get("skipped", 0) for row in groups for entry in row["partitions"]),
    }
    return cast("FailoverReport", added | report | {"groups": groups})


def read_view(view: _Json) -> RegionView:
    """Read a region's view for readiness."""
    region = view["region"]
    lists = {
        "topics": [_topic(row, region) for row in view["topics"]],
        "left_out": read_left_out(view),
        "groups": [
            {"is_stray": False, "origins": [], "has_topics": False} | row for row in view["groups"]
        ],
        "unmatched": [{"name": rule["group"]} | rule for rule in view["unmatched"]],
    }
    return cast("RegionView", {**empty_view(region), "services": None, **view, **lists})


def _topic(row: _Json, region: str) -> _Json:
    return {
        "side": "target" if row["to"] == region else "source",
        "timed_records": 0,
        "latency_sum_s": 0.0,
        "stored_age_s": None,
        **no_forecast(),
        **_with_cause(row),
    }


def _partition(entry: _Json) -> _Json:
    return {"checked_s": None, "resume_offset": None} | _with_cause(entry)


def _with_cause(row: _Json) -> _Json:
    """Release 0.1.0 has no warnings, and names a cause only in the reason."""
    return {"cause": Problem.parse(row["reason"]).cause, "warnings": []} | row


def _group(row: _Json) -> _Json:
    texts = {key: row.get(key) or "" for key in ("error", "left_out", "doubt")}
    return row | texts | {"partitions": [_group_partition(entry) for entry in row["partitions"]]}


def _group_partition(entry: _Json) -> _Json:
    added: _Json = {"home_topic": "", "home_committed": None}
    if "target" in entry:  # reported by a standby
        added |= {
            "home_offset": entry["offset"],
            "metadata": "",
            "may_repeat": None,
            "error": "",
            "warning": "",
        }
    return added | entry
