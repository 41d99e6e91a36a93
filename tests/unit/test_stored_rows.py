"""Stored failovers and warnings are read into today's types."""

import pytest
from pydantic import TypeAdapter

from streams.mirror.model.group_rows import FailoverReport
from streams.mirror.model.problems import Cause, Problem
from streams.mirror.model.stored_failovers import read_failover_report

# As release 0.1.0 has stored them.
PARTITION = {"region": "east", "topic": "t", "partition": 0, "offset": 9, "target": "east.t"}
OFFSETS = {"target_offset": 9, "committed": 12, "copied_to": 9, "lag": 0, "skipped": 3}
GROUP = {"group": "g", "home": "east", "is_known": True, "members_in": [], "error": None}


def test_a_failover_of_the_first_release_is_not_known_to_be_exact():
    stored = {"group": "g", "from": "east", "to": "west", "moved": True, "problems": []}
    stored |= {"read_not_copied": 0, "not_copied": []}
    stored["groups"] = [GROUP | {"partitions": [PARTITION | OFFSETS]}]
    report = read_failover_report(stored)

    TypeAdapter(FailoverReport).validate_python(report)
    assert (report["exact"], report["may_repeat"], report["skipped"]) == (False, None, 3)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("ForeignRecords: t/0: from offset 3 on", Cause.FOREIGN_RECORDS),
        ("TieredSourceOfALaterRelease: lost", "TieredSourceOfALaterRelease"),
        ("TargetTrimmed: a; delete b; delete c", Cause.TARGET_TRIMMED),
        ("TargetTrimmed: a; delete ", Cause.TARGET_TRIMMED),
        ("east does not answer: wait", ""),
        ("Refused: by a peer", ""),
        ("", ""),
    ],
)
def test_a_stored_warning_gives_its_cause_and_is_written_back_unchanged(text, cause):
    warning = Problem.parse(text)

    assert (warning.cause, str(warning)) == (cause, text)


def test_the_advice_to_delete_a_topic_can_be_dropped_from_a_stored_warning():
    finding = "DeletesMayBeMissing: t was behind for longer than its delete.retention.ms (5)"
    warning = Problem.parse(f"{finding}; delete t to have it copied again")

    assert str(warning.without_refill()) == finding
