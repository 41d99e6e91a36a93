"""The profiles that `tests/system/mirror/test_other_kafkas.py` has no time for."""

import pytest

from tests.harness.other_kafkas import WITHOUT_TRANSACTIONS, migrate, site

__all__ = ["site"]


@pytest.mark.parametrize("profile", ["KAFKA_2_3", "REDPANDA", "MSK_SERVERLESS", "NO_TRANSACTIONS"])
def test_a_source(site, profile):
    with site.b_as(profile):
        said = migrate(site, "B", "A")
    assert ("b: its topics have no ids" in said) == (profile == "KAFKA_2_3")


@pytest.mark.parametrize("profile", ["KAFKA_2_3", "REDPANDA", "NO_TRANSACTIONS"])
def test_a_target(site, profile):
    with site.b_as(profile):
        said = migrate(site, "A", "B", "" if profile == "REDPANDA" else WITHOUT_TRANSACTIONS)
    assert ("b: its topics have no ids" in said) == (profile == "KAFKA_2_3")
