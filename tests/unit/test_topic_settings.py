"""A setting that Kafka refuses costs only that setting, however the refusal is worded."""

import pytest

from connectors.kafka.admin.topic_settings import negotiate, negotiate_creation
from connectors.log import MANAGED_BYTES_MAX

HOUR_MS = 3_600_000
WANTED = {"a.x": "1", "b.x": "1", "c.x": "1", "d.x": "1"}
POLICIES = {
    "names the setting": (lambda s: "b.x" in s and "Unknown name: b.x.", {"b.x"}),
    "names an innocent one too": (lambda s: "b.x" in s and "b.x exceeds c.x", {"b.x"}),
    "names nothing": (lambda s: s.keys() & {"a.x", "c.x"} and "policy", {"a.x", "c.x"}),
    "demands another": (lambda s: ("b.x" in s or "d.x" not in s) and "policy", {"b.x"}),
    "accepts one only with a later one": (
        lambda s: (s.keys() & {"b.x", "c.x"} or ("a.x" in s and "d.x" not in s)) and "policy",
        {"b.x", "c.x"},
    ),
}


@pytest.mark.parametrize(("policy", "expected"), POLICIES.values(), ids=POLICIES)
async def test_only_refused_settings_are_dropped(policy, expected):
    async def validate(settings):
        return policy(settings) or None

    accepted, refused = await negotiate(WANTED, validate)

    assert (refused.keys(), accepted.keys()) == (expected, WANTED.keys() - expected)


async def test_only_a_new_topic_falls_back_to_the_message_size_of_managed_clusters():
    async def validate(settings):
        return "too large" if int(settings.get("max.message.bytes", 0)) > 10_000_000 else None

    wanted = {"max.message.bytes": "33554432"}
    assert await negotiate(wanted, validate) == ({}, {"max.message.bytes": "too large"})
    assert await negotiate_creation(wanted, validate) == (
        {"max.message.bytes": str(MANAGED_BYTES_MAX)},
        {"max.message.bytes": "too large"},
    )


@pytest.mark.parametrize(("least_hours", "hours"), [(5, 6), (6, 6), (100, 168), (721, None)])
@pytest.mark.parametrize("name", ["max.compaction.lag.ms", "segment.ms"])
async def test_a_new_topic_gets_the_next_longer_time_that_is_allowed(name, least_hours, hours):
    async def validate(settings):
        is_short = name in settings and int(settings[name]) < least_hours * HOUR_MS
        return "not in your plan" if is_short else None

    accepted, refused = await negotiate_creation({"a.x": "1", name: "600000"}, validate)

    assert accepted == {"a.x": "1"} | ({name: str(hours * HOUR_MS)} if hours else {})
    assert refused.keys() == {name}
