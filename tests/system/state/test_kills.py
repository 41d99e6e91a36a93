"""Kill a node and a broker in the middle of the writing: the shortest run of `make kills`."""

import pytest

from tests.harness.faults.schedule import Strike
from tests.soak.kills.run import REGIONS, Plan, run

STRIKES = [
    Strike(0, 0.0, "kill node", f"{REGIONS[0]}/0", 0.0),
    Strike(1, 1.0, "kill broker", REGIONS[1], 0.0),
]


@pytest.mark.long("test_nodes_share.py and test_stock_producers.py")
async def test_kills_lose_nothing_and_repeat_nothing(tmp_path):
    plan = Plan(STRIKES, seed=1, rate_per_s=50.0, strangers_per_s=20.0)

    report = await run(plan, tmp_path, print)

    assert report["examples"] == {}
    assert report["writes"]["acknowledged"] > 0
    assert report["mirrored"]["records"] > 0
