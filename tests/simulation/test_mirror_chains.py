"""Topics reach regions that have no link with their source: by a chain, or through a tunnel."""

import random

import pytest

from connectors.log import NewRecord
from streams import topics
from streams.mirror.rules.rule import Rule
from streams.security.residency import Residency
from tests.harness.simulated.mirror_routes import LINE, mirroring, row, values
from tests.harness.simulated.topology import simulated

RING = [*LINE, "da"]
CHAIN = {"b": [Rule("a", "orders")], "c": [Rule("b", "a.orders")], "d": [Rule("c", "b.a.orders")]}


@pytest.mark.long
@simulated
async def test_exact_rules_form_a_chain_that_does_not_loop_back():
    back = {"a": [Rule("d", "c.b.a.orders")], "b": [*CHAIN["b"], Rule("c", "b.a.orders")]}
    ring = await mirroring(RING, CHAIN | back)

    assert values(ring["d"], "c.b.a.orders") == [b"first"]
    assert "would be a loop" in row(ring["a"], "c.b.a.orders")["reason"]
    assert "would be a loop" in row(ring["b"], "b.a.orders")["reason"]


@pytest.mark.long
@simulated
async def test_patterns_form_no_chain():
    rules = CHAIN | {"c": [Rule("b", "a.*"), Rule("a", topics.LOG)], "d": [Rule("c", "*")]}
    line = await mirroring(LINE, rules)

    assert values(line["b"], "a.orders") == values(line["c"], "a.dwcp.log") == [b"first"]
    assert values(line["c"], "b.a.orders") == values(line["d"], "c.a.dwcp.log") == []


@pytest.mark.long
@simulated
async def test_the_first_source_s_residency_ends_a_chain():
    line = await mirroring(LINE, CHAIN, a=Residency({"orders": ("b", "c")}))

    assert values(line["c"], "b.a.orders") == [b"first"]
    assert values(line["d"], "c.b.a.orders") == []
    assert "orders may only go to b, c" in row(line["d"], "b.a.orders")["reason"]


@pytest.mark.long
@simulated
async def test_a_consensus_log_changes_route_without_loss_or_repeats():
    log_rule = Rule("a", topics.LOG, priority="control")
    ring = await mirroring(RING, {"b": [log_rule, Rule("a", "orders")], "c": [log_rule]})
    written = [b"first"]
    for change, orders_state in ((ring.cut, "down"), (ring.heal, "up")):
        change("a", "b")
        for size in (600_000, *[10] * 14):
            written.append(random.Random(len(written)).randbytes(size))
            await ring["a"].node.log.append(topics.LOG, 0, [NewRecord(None, written[-1])])
            await ring.sleep(1)

        assert values(ring["b"], "a.dwcp.log") == values(ring["c"], "a.dwcp.log") == written
        assert row(ring["b"], topics.LOG)["state"] == "up"
        assert row(ring["b"], "orders")["state"] == orders_state


@pytest.mark.long_except("c")
@pytest.mark.parametrize("allowed", ["b", "c"])
@simulated
async def test_a_consensus_log_needs_every_region_on_its_way_to_be_allowed(allowed):
    residency = Residency(key_spaces={"patients": (allowed,)})
    line = await mirroring(LINE[:2], {"c": [Rule("a", topics.LOG)]}, a=residency)

    assert values(line["c"], "a.dwcp.log") == []
    assert "residency.key_spaces" in row(line["c"], topics.LOG)["reason"]


@simulated
async def test_small_units_and_tunnels_count_as_received_bytes():
    rules = [Rule("a", topics.LOG, priority="control")]
    line = await mirroring(LINE[:2], {"b": rules, "c": rules})
    for seed in range(10):
        record = NewRecord(None, random.Random(seed).randbytes(10_000))
        await line["a"].node.log.append(topics.LOG, 0, [record])
        await line.sleep(0.3)

    for region, peer, copies in (("b", "a", 2), ("c", "b", 1)):
        (link,) = (s for s in line[region].node.status()["links_in"] if s["peer"] == peer)
        assert link["wire_bytes"] == pytest.approx(copies * 105_000, rel=0.05)
