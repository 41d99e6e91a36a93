"""The place of a takeover is right or ambiguous, for every short history."""

import contextlib
import itertools
import json

from connectors.log import LogRecord
from streams.mirror.inspection.alignment import Digest
from streams.mirror.mirrormaker.resume_offset import (
    AmbiguousError,
    find_resume_offset,
    offset_of_source,
    read_offsets,
)


def digests(letters):
    return [Digest(offset, letter, "") for offset, letter in enumerate(letters)]


def test_equal_records_never_lead_to_a_wrong_place():
    answered = 0
    for letters in itertools.product("abc", repeat=5):
        source = digests(letters)
        for first, end in itertools.combinations(range(6), 2):
            for stored in (None, *range(1, end + 1)):
                with contextlib.suppress(AmbiguousError):
                    offset = find_resume_offset(
                        source, source[first:end], stored, is_compacted=False
                    )
                    assert offset == end, (letters, first, end, stored)
                    answered += 1
    assert answered > 3_000


def test_distinct_records_are_never_ambiguous_after_a_restart():
    source = digests("abcdefgh")
    for stored, first_run, second_run in itertools.product(range(1, 9), repeat=3):
        if stored <= min(first_run, second_run):
            tail = source[:first_run] + source[stored:second_run]
            offset = find_resume_offset(source, tail, stored, is_compacted=False)
            assert offset == max(first_run, second_run)


def test_offsets_of_other_connectors_clusters_and_resets_are_told_apart():
    def key(alias):
        return ["connector", {"cluster": alias, "partition": 0, "topic": "t"}]

    entries = [
        (key("DC_1"), {"offset": 4}),
        ({"schema": None, "payload": key("B")}, {"schema": None, "payload": {"offset": 6}}),
        (key("reset"), {"offset": 8}),
        (key("reset"), None),
        (["jdbc", {"table": "t"}], {"offset": 1}),
    ]
    records = [
        LogRecord(0, 0, *(json.dumps(part).encode() for part in pair), ()) for pair in entries
    ]
    (by_alias,) = read_offsets([*records, LogRecord(0, 0, b"\xff", None, ())]).values()
    assert by_alias == {"DC_1": 5, "B": 7}
    assert [offset_of_source(by_alias, "dc-1", prefix) for prefix in ("", "B_", "C.")] == [
        5,
        7,
        None,
    ]
