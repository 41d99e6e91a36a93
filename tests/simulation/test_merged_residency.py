"""`dwcp.merged` is mirrored by name only, and only where all the state in it may go."""

import pytest

from dwcp.config.region import RegionConfig
from schemas.errors import InvalidChangeError
from streams.mirror.model.origin_rules import OriginRules
from streams.mirror.rules.fields import make_rule
from streams.mirror.rules.rule import Rule
from streams.mirror.rules.rules import Rules
from streams.mirror.rules.topic_gate import TopicGate, Use
from streams.security.residency import Residency
from streams.topics import MERGED
from tests.harness.simulated.mirror_routes import LINE, mirroring, row, values
from tests.harness.simulated.topology import simulated

COPY = f"a.{MERGED}"


def patients_in(*regions):
    return Residency(key_spaces={"patients": regions})


@pytest.mark.long
@simulated
async def test_it_is_mirrored_by_name_through_a_tunnel_and_in_a_chain():
    rules = {"b": [Rule("a", MERGED)], "c": [Rule("a", MERGED), Rule("b", COPY)]}
    line = await mirroring(LINE[:2], rules, a=patients_in("b", "c"))

    assert values(line["b"], COPY) == values(line["c"], COPY) == [b"first"]
    assert values(line["c"], f"b.{COPY}") == [b"first"]


@pytest.mark.long
@simulated
async def test_no_pattern_covers_it_or_its_copies():
    line = await mirroring(
        LINE[:2], {"b": [Rule("a", MERGED)], "c": [Rule("a", "*"), Rule("b", "*")]}
    )

    assert not [topic for topic in line["c"].cluster.topics() if topic.endswith(f".{MERGED}")]


@pytest.mark.long
@pytest.mark.parametrize(
    ("residencies", "reason"),
    [
        ({"a": patients_in("b")}, "residency.key_spaces"),
        ({"a": Residency({MERGED: ("b",)})}, "residency.topics"),
        ({"b": patients_in("a")}, "residency.key_spaces"),  # a holds what b wrote
    ],
)
@simulated
async def test_no_route_takes_it_to_an_excluded_region(residencies, reason):
    rules = {"b": [Rule("a", MERGED)], "c": [Rule("a", MERGED), Rule("b", COPY)]}
    line = await mirroring(LINE[:2], rules, **residencies)

    assert values(line["c"], COPY) == values(line["c"], f"b.{COPY}") == []
    assert reason in row(line["c"], MERGED)["reason"]
    assert reason in row(line["c"], COPY)["reason"]


@simulated
async def test_it_passes_no_excluded_region():
    line = await mirroring(LINE[:2], {"c": [Rule("a", MERGED)]}, a=patients_in("c"))

    assert values(line["c"], COPY) == []
    assert "the route passes b" in row(line["c"], MERGED)["reason"]


def test_unknown_rules_of_a_third_region_keep_it_back():
    def merged_refusal(topic, target, federation):
        gate = TopicGate("a", Residency(), Rules(), OriginRules(), (), lambda: federation)
        return gate.refusal(topic, target, Use.MIRROR)

    assert "has not announced" in merged_refusal(MERGED, "b", {"b": None, "c": None})
    assert not merged_refusal(MERGED, "b", {"b": None})
    assert not merged_refusal("orders", "b", {"c": None})


@pytest.mark.parametrize(
    ("section", "reason"),
    [
        ({"state": {"replicated": False}}, "state.replicated"),
        ({"residency": {"key_spaces": {"patients": []}}}, "residency.key_spaces"),
        (
            {"encryption": {"key_spaces": ["patients"]}},
            "encryption.key_spaces",
        ),
    ],
)
@pytest.mark.parametrize("topic", [MERGED, COPY])
def test_each_setting_that_keeps_state_back_keeps_the_topic_back(section, reason, topic):
    config = RegionConfig.model_validate({"region": "eu"} | section)
    residency = Residency.of(config.restrictions)

    assert residency.refusal(topic, "us").startswith(reason)
    assert not residency.refusal("orders", "us")


@pytest.mark.parametrize("option", [{"same_name": True}, {"as": "merged"}])
def test_a_copy_keeps_the_name_by_which_it_is_recognised(option):
    make_rule("b", {"from": "a", "topic": MERGED})
    with pytest.raises(InvalidChangeError):
        make_rule("b", {"from": "a", "topic": MERGED} | option)
