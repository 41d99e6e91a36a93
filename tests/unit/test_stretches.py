"""Usual records stay together, and each other one is singled out."""

import pytest

from connectors.log import LogRecord
from schemas.amendments import SWITCH
from schemas.state_records import MARK
from streams import topics
from streams.state.records.previews import PREVIEW_OFFSET
from streams.state.records.replication import Origin, origin_headers
from streams.state.records.stretches import copy_stretches, own_stretches
from streams.state.snapshots import receipts
from tests.harness.events import event, put

CHANGE = event(put("e", "{}"))
AMS = Origin("ams", 0, 0)
RARE = {
    "a mark": {"value": MARK},
    "a switch": {"value": SWITCH},
    "a tombstone": {"value": None},
    "a request": {"headers": (("traceparent", b"1"), (receipts.HEADER, b"1"))},
    "a named schema": {"value": b"data", "headers": (("__value_schema_id", b"\0\0\0\0\1"),)},
    "large headers": {"headers": (("traceparent", bytes(topics.SHIPPED_BYTES_MAX)),)},
    "an original": {"value": b"\0\0\0\0\1framed"},
    "too large": {"key": bytes(topics.SHIPPED_BYTES_MAX)},
}


def own(offset, **fields):
    return LogRecord(offset, 1_000 + offset, b"e", CHANGE, ())._replace(**fields)


def copy(offset, origin_offset, region="ams", **fields):
    return own(offset, **{"headers": origin_headers(Origin(region, 0, origin_offset))} | fields)


def offsets(stretches):
    return [[record.offset for record in stretch.records] for stretch in stretches]


@pytest.mark.parametrize("fields", RARE.values(), ids=RARE)
def test_a_rare_record_of_our_log_stands_alone_or_ends_the_run(fields):
    records = [own(3), own(4), own(5, value=b'{"entity": "e"}'), own(6, **fields), own(7)]
    records.append(own(8, headers=(("traceparent", b"1"),)))

    assert offsets(own_stretches("ams", records, 1, lambda _: True)) == [[4, 5], [6], [7, 8]]
    assert offsets(own_stretches("ams", records, 1, lambda _: False)) == [[4, 5]]
    assert offsets(own_stretches("ams", records, 3, lambda _: False)) == [[6], [7, 8]]


@pytest.mark.parametrize(
    "last",
    [copy(5, 5), copy(2, 5), copy(3, 5, headers=topics.UNREADABLE)],
    ids=["gap", "repeat", "damage"],
)
def test_a_run_passes_a_marker_but_ends_where_a_record_needs_a_step(last):
    plain = last if last.headers == topics.UNREADABLE else own(last.offset)

    assert offsets(own_stretches("ams", [own(0), own(2), plain], 0, lambda _: True)) == [[0, 2]]
    assert offsets(copy_stretches(AMS, [copy(0, 0), copy(2, 1), last], 0)) == [[0, 2]]


def test_copies_stay_together_while_their_origin_s_offsets_ascend():
    copies = [copy(0, 7), copy(1, 9), copy(2, 9), copy(3, PREVIEW_OFFSET), copy(4, 10)]
    copies += [copy(5, 11, value=MARK), copy(6, 12), copy(7, 13, "iad"), copy(8, 13)]

    stretches = [*copy_stretches(AMS, copies, 0)]

    assert offsets(stretches) == [[0, 1], [2], [3], [4], [5], [6]]
    assert stretches[0].position(1) == ("ams", 9, 1_001, 1)
    assert stretches[2].position(0).offset == PREVIEW_OFFSET
