"""Nodes whose bootstrap name leads to another cluster; `test_moved_name.py` has the client."""

import pytest

from connectors.cluster_identity import WAITING_S, ClusterIdentity, ClusterTraits
from connectors.memory import MemoryLog
from schemas.errors import InvalidChangeError, LogUnavailableError
from streams.mirror.source.known_clusters import DirectCluster, KnownClusters
from streams.settings_topic import SettingsView
from tests.harness.simulated.mirror_clusters import Cluster
from tests.harness.simulated.together.faults import Faults, Hit
from tests.harness.simulated.together.run import run_together
from tests.harness.waiting import pause_s


async def move_name(faults):
    await pause_s(2)
    await faults.bootstrap_name_moves(Hit(faults.world["east"], 0, 0, faults.dice))


@pytest.mark.long
def test_all_promises_are_kept_while_a_name_is_moved(monkeypatch):
    monkeypatch.setattr(Faults, "use", move_name)
    report = run_together(1)
    assert not report.check, report.describe()


def test_the_simulation_notices_a_node_that_follows_the_name(monkeypatch):
    monkeypatch.setattr(Faults, "use", move_name)
    monkeypatch.setattr(ClusterTraits, "is_same", lambda *_: True)
    assert "a client stays with its cluster" in run_together(1).describe()


OLD, NEW = ClusterTraits("old"), ClusterTraits("new")
ADDRESS = ("source", 9092)


class Node:
    """It has first met `own` at its source's address, which now leads to `present`."""

    def __init__(self, target, own, present=NEW):
        self.present = present
        self.identity = ClusterIdentity()
        self.identity.admit(ADDRESS, own)
        self.view = SettingsView(MemoryLog(target))
        self.clusters = KnownClusters(self.view)
        self.clusters.sources["a"] = DirectCluster(self, self.identity, self.identify)

    async def cluster_id(self):
        if refusal := self.identity.admit(ADDRESS, self.present):
            raise LogUnavailableError(str(refusal))
        return self.present.cluster_id

    async def identify(self):
        return self.present


@pytest.mark.parametrize("own", [OLD, NEW], ids=["waiting", "restarted"])
async def test_a_resume_at_any_node_lets_the_waiting_ones_accept_a_rebuilt_source(own):
    target = Cluster()
    asked, sibling = Node(target, own), Node(target, OLD)
    sibling.identity.admit(ADDRESS, NEW)

    await asked.clusters.accept_replacement("a")
    await sibling.view.catch_up()

    assert (asked.identity.own, sibling.identity.own) == (NEW, NEW)


async def test_a_node_that_reaches_its_own_source_again_stays_with_it():
    target = Cluster()
    sibling = Node(target, OLD)
    sibling.identity.admit(ADDRESS, NEW)
    await pause_s(WAITING_S + 1)

    await Node(target, NEW).clusters.accept_replacement("a")
    await sibling.view.catch_up()

    assert sibling.identity.own == OLD


async def test_the_kafka_of_a_third_region_is_no_rebuilt_source():
    node = Node(Cluster(), OLD, NEW._replace(region="c"))

    with pytest.raises(InvalidChangeError, match=r"cluster new \(region c\), not to cluster old"):
        await node.clusters.accept_replacement("a")

    assert node.identity.own == OLD


async def test_an_earlier_acceptance_does_not_move_a_node_that_starts_later():
    target = Cluster()
    await Node(target, OLD).clusters.accept_replacement("a")
    later = Node(target, ClusterTraits("third"))

    await later.view.catch_up()

    assert later.identity.own.cluster_id == "third"
