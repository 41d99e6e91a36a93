"""What is derived from the versions that real clusters announce."""

import pytest

from connectors.kafka.admin.access import Access, lacking
from connectors.kafka.protocol.capabilities import Capabilities
from connectors.kafka.protocol.topic_ids import NOT_REPORTED
from tests.harness.faults import api_versions


@pytest.mark.parametrize(
    ("profile", "words"),
    [
        ("KAFKA_2_3", ["no ids", "open transactions"]),
        ("REDPANDA_24_3", ["no ids"]),
        ("EVENT_HUBS", ["no ids", "no leader epochs"]),
        ("MSK_SERVERLESS", ["does not list transactions"]),
    ],
)
def test_weaker_guarantees_are_named(profile, words):
    limits = [*Capabilities.of(getattr(api_versions, profile)).limits(is_target=True)]
    assert all(word in text for word, text in zip(words, limits, strict=True))


def test_a_cluster_in_a_rolling_upgrade_can_do_what_its_oldest_broker_can():
    old = Capabilities.of(api_versions.KAFKA_2_3)
    assert Capabilities.common([Capabilities(), old]) == old != Capabilities()


def test_rights_that_are_not_reported_are_not_denied():
    wanted = Access("topic", "t", ("READ",))
    assert ([*lacking(wanted, NOT_REPORTED)], [*lacking(wanted, 0)]) == ([], [wanted])
