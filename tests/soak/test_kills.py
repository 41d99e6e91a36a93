"""Kill nodes and brokers in the middle of the writing: runs of `make kills` and its kin.

`DWCP_KILL_SEED=7 make test-soak` draws other faults.
"""

import os
import sys
from pathlib import Path

import pytest

from tests.soak.kills import leaders, replicas
from tests.soak.kills.run import Plan, run

pytestmark = pytest.mark.timeout(900)

KILLS = 5


def _show(text: str) -> None:
    sys.stderr.write(text + "\n")


@pytest.mark.parametrize(("region_count", "node_count"), [(2, 2), (3, 1)])
async def test_five_kills_lose_nothing_and_repeat_nothing(
    region_count: int, node_count: int, tmp_path: Path
) -> None:
    seed = int(os.environ.get("DWCP_KILL_SEED", "1"))
    report = await run(Plan(KILLS, seed, region_count, node_count), tmp_path, _show)
    _show(str(report))

    assert report["examples"] == {}, f"seed {seed}"
    assert report["kills"] == KILLS
    assert report["writes"]["acknowledged"] > 0
    assert report["mirrored"]["records"] > 0


async def test_copies_are_whole_when_leaders_of_three_brokers_die(tmp_path: Path) -> None:
    seed = int(os.environ.get("DWCP_KILL_SEED", "1"))
    report = await leaders.run(KILLS, seed, 50.0, tmp_path)
    _show(str(report))

    assert report["examples"] == {}, f"seed {seed}"
    assert report["copied_before_last_fault"] > 0


async def test_a_copy_without_enough_replicas_holds_up_no_other(tmp_path: Path) -> None:
    report = await replicas.run(3, 40.0, tmp_path)
    _show(str(report))

    assert report["examples"] == {}
    assert report["longest_wait_s"]["meanwhile"] < 10
    assert max(report["longest_wait_s"].values()) < 35
