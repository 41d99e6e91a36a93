"""The group moves of `docs/cutover.md`, with stock clients under load."""

import asyncio
from pathlib import Path

import pytest

from benchmarks.failover import run

pytestmark = pytest.mark.timeout(600)


@pytest.mark.long("test_smoke.py, test_mirror_run.py and simulation/test_failover.py")
def test_a_group_changes_region_and_loses_one_without_losing_its_place(tmp_path: Path) -> None:
    rows = asyncio.run(run("DWCP", tmp_path, rate=200, seconds=2.0))

    repeated = {row["stay"]: row["repeated"] for row in rows}
    assert (repeated["planned switch"], repeated["back again"], repeated["home again"]) == (0, 0, 0)
    assert [row["skipped"] for row in rows] == [0] * 5
    assert 0 <= rows[2]["age_median_s"] <= rows[2]["age_max_s"]
    assert rows[-1]["never_read"] == 0
    assert all(row["read"] for row in rows[:4])
