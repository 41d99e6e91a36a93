"""The benchmark beside MirrorMaker notices a wrong copy, a wrong shape and a missed aim."""

import json
import statistics

import pytest
from aiokafka.record.default_records import DefaultRecordBatchBuilder

from benchmarks.mm2.aims import has_failed, judge
from benchmarks.mm2.audit import Contents, compare
from benchmarks.mm2.shapes import POOL, SHAPES, records, stored_batches
from benchmarks.mm2.tables import table


def row(replicator, **figures):
    return {"part": "shapes", "topic": "lz4", "replicator": replicator, "run": "first", **figures}


@pytest.mark.parametrize(
    ("copy", "faults"),
    [
        ({0: [1, 2, 3], 1: [4]}, (0, 0, 0)),
        ({0: [1, 2], 1: [4]}, (1, 0, 0)),
        ({0: [1, 2, 1, 2, 3], 1: [4]}, (0, 2, 0)),
        ({0: [1, 3, 2], 1: [4]}, (1, 1, 0)),
        ({0: [1, 9, 3], 1: [4]}, (1, 0, 1)),
        ({0: [1, 2, 3], 2: [4]}, (1, 0, 1)),
    ],
)
def test_lost_repeated_reordered_and_misplaced_records_are_counted(copy, faults):
    counts = compare(Contents({0: [1, 2, 3], 1: [4]}), Contents(copy))
    assert (counts["missing"], counts["repeated"], counts["altered"]) == faults


@pytest.mark.parametrize("name", ["default", "default-100"])
def test_records_are_different_json_of_the_shape_s_size(name):
    values = [value for _, value in records(SHAPES[name], 100)]
    values += [value for _, value in records(SHAPES[name], 100, first=POOL)]
    assert len({json.dumps(json.loads(value)) for value in values}) == 200
    assert statistics.mean(map(len, values)) == pytest.approx(SHAPES[name].record_bytes, rel=0.1)


def test_batches_are_measured_in_the_log(tmp_path):
    segment = tmp_path / "0.log"
    with segment.open("wb") as log:
        for record_count in (1, 4):
            batch = DefaultRecordBatchBuilder(2, 1, 0, -1, -1, -1, 1 << 20)
            for offset in range(record_count):
                batch.append(offset, 0, None, bytes(500), [])
            log.write(batch.build())
    mean_bytes = round(segment.stat().st_size / 2)
    expected = {"codec": "gzip", "batch_bytes": mean_bytes, "batch_records": 2.5}
    assert stored_batches([segment]) == expected


def test_costs_are_bounded_from_above_and_rates_from_below():
    rows = [
        row("MM2", cpu_s_per_gb=10, records_per_s=100),
        row("floor", cpu_s_per_gb=2),
        row("DWCP run", cpu_s_per_gb=9, records_per_s=50),
        row("DWCP run", cpu_s_per_gb=3.5, records_per_s=130, run="second"),
    ]
    assert [(aim["ratio"], aim["verdict"], aim["is_same_run"]) for aim in judge(rows)] == [
        (0.35, "met", False),
        (1.75, "missed", False),
        (1.3, "met", False),
    ]


def test_no_aim_is_met_by_a_wrong_copy_or_without_a_rival():
    ours = row("DWCP run", cpu_s_per_gb=1, records_per_s=999)
    assert {aim["verdict"] for aim in judge([ours])} == {"not measured"}
    rows = [ours | {"repeated": 1}, row("MM2", cpu_s_per_gb=10, records_per_s=100)]
    assert {aim["verdict"] for aim in judge(rows)} == {"failed"}


def test_only_a_replicator_that_promises_at_least_once_may_repeat():
    names = ("MM2", "floor", "MM2, exactly once", "DWCP raw")
    assert [has_failed(row(name, repeated=1)) for name in names] == [False, False, True, True]
    assert has_failed(row("MM2", missing=1))


def test_the_table_keeps_the_figures_beside_a_failed_turn():
    rows = [row("MM2", records_per_s=100), row("DWCP run", records_per_s=250)]
    text = "\n".join(table([*rows, row("floor", error="timed out")]))
    assert "250 = 2.50x" in text
    assert "failed: timed out" in text
