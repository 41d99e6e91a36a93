"""The daily budget of probes counts every one of them."""

from streams.links.io.probe_budget import ProbeBudget
from streams.settings_topic import SettingsView
from tests.harness.links import Region

MIB = 1 << 20


async def test_the_probes_of_one_node_add_up():
    budget = ProbeBudget(SettingsView(Region("ams").log), "iad", lambda: "ams-1")

    for left_mib in (3, 2, 1):
        assert await budget.reserve(3 * MIB) == left_mib * MIB
        await budget.settle(MIB)

    assert await budget.reserve(3 * MIB) == 0
    assert await budget.spent_bytes() == 3 * MIB
