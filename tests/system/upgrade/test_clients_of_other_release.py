"""Today's commands and Python client at a node of the last release, and the other way round."""

import subprocess
import sys

import pytest

from tests.harness.regions import Regions, running
from tests.harness.releases import CURRENT, PREVIOUS, cached_release
from tests.harness.repository import ROOT
from tests.harness.stock import StockKafka
from tests.harness.upgrade.released_node import ReleasedNode

CALLS = ROOT / "tests/harness/upgrade/everyday_calls.py"


@pytest.fixture(scope="module")
def regions(tmp_path_factory, broker_pool):
    """The region `old` runs the last release, and `new` this one."""
    cluster = Regions(
        tmp_path_factory.mktemp("regions"),
        ("old", "new"),
        node_class=ReleasedNode,
        make_broker=broker_pool.lend,
        node_config={"state": {"partition_count": 1, "merge_rules": 2, "merged_topic": True}},
    )
    cluster.regions["old"].nodes[0].release = cached_release(PREVIOUS)
    with running(cluster):
        for name, region in cluster.regions.items():
            kafka = StockKafka(region.broker.bootstrap)
            for topic in ("orders", "payments", "stock"):
                kafka.create(f"{topic}-{name}")
                kafka.write(f"{topic}-{name}", [(b"bolts", b'{"count": 1}')])
            kafka.commit(f"billing-{name}", f"orders-{name}", 1)
        yield cluster.regions


@pytest.mark.parametrize(("target", "source"), [("old", "new"), ("new", "old")])
def test_a_node_serves_the_other_release_s_programs(regions, target, source, tmp_path):
    programs = CURRENT if target == "old" else cached_release(PREVIOUS)
    folders = dict.fromkeys(("XDG_DATA_HOME", "XDG_CONFIG_HOME"), str(tmp_path))
    command = [sys.executable, CALLS, target, regions[target].url, source, regions[source].url]

    done = subprocess.run(
        command, env=programs.env | folders, capture_output=True, text=True, check=False
    )

    assert done.returncode == 0, done.stderr[-5_000:]
