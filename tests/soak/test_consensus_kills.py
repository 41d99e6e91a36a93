"""A short run of `make consensus-kills`."""

from pathlib import Path

import pytest

from tests.soak.consensus.kills import run

pytestmark = pytest.mark.timeout(900)


async def test_clients_see_one_order_while_brokers_and_nodes_die(tmp_path: Path) -> None:
    report = await run(60, 1, tmp_path)

    assert report["violations"] == 0
    assert report["faults"]
    assert all(one["operations"] > 0 for one in report["scopes"].values())
