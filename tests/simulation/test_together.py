"""Every feature at once, under faults; `make simulate ARGS=--together` runs more seeds."""

import pytest
from dwcp_client import Client

from schemas.addresses import DIALS_IN
from tests.harness.simulated.nodes.balancer import Balancer, Policy
from tests.harness.simulated.nodes.nat import Nat, certify
from tests.harness.simulated.together.faults import Faults
from tests.harness.simulated.together.run import Run, run_together
from tests.harness.waiting import pause_s

JUDGED = {"documents", "puts", "live tables", "locks", "log reads", "mirrored records"}


@pytest.mark.long_except("2")
@pytest.mark.parametrize("seed", range(1, 5))
def test_all_promises_are_kept(seed):
    report = run_together(seed)
    assert not report.check, report.describe()
    assert report.faults
    assert (+report.judged).keys() >= JUDGED


@pytest.mark.long
def test_without_faults_the_guest_arrives_even_behind_balancers(monkeypatch):
    start = Run._start

    async def start_behind_balancers(run):
        for region in run.founders:
            region.node_count = 2
            Balancer(region, Policy.RANDOM)
        await start(run)

    monkeypatch.setattr(Run, "_start", start_behind_balancers)
    monkeypatch.setattr(Faults, "use", lambda _: pause_s(5))
    report = run_together(1)
    assert not report.check, report.describe()
    assert report.judged["moves done"]


@pytest.mark.long
@pytest.mark.parametrize(("name", "seed"), [("east", 1), ("west", 2), ("east", 3), ("west", 4)])
def test_all_promises_are_kept_if_a_region_can_only_dial_out(monkeypatch, name, seed):
    start, join, nats = Run._start, Client.join, []

    async def start_behind_nat(run):
        certify(run.world)
        nats.append(Nat(run.world[name]))
        await start(run)

    async def join_with_mark(client, region, addresses):
        return await join(client, region, [DIALS_IN] if region == name else addresses)

    monkeypatch.setattr(Run, "_start", start_behind_nat)
    monkeypatch.setattr(Client, "join", join_with_mark)
    report = run_together(seed)
    assert not report.check, report.describe()
    assert (+report.judged).keys() >= JUDGED
    assert [nat.dropped_count for nat in nats] == [0]


@pytest.mark.long("test_a_seed_decides_everything in test_federation.py")
def test_a_seed_repeats_exactly():
    assert run_together(10) == run_together(10)
