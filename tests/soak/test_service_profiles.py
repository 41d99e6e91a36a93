"""The cases that `tests/system/mirror/test_other_kafkas.py` has no time for."""

import pytest

from tests.harness.other_kafkas import WITHOUT_TRANSACTIONS, migrate, numbered, site, status_of
from tests.harness.servers import call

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


@pytest.mark.timeout(400)
def test_an_upgrade_gives_ids_to_a_source_and_target_while_it_is_mirrored(site):
    ways = (("B", site.b, "C", site.c), ("C", site.c, "B", site.b))
    (broker,) = site.without_ids.brokers

    def copy_more(stem):
        for source, origin, _, destination in ways:
            origin.write("upgraded", numbered(stem, 3))
            copy, values = f"{source}.upgraded", origin.values("upgraded")
            run.until(lambda d=destination, c=copy, v=values: d.values(c) == v, copy)

    site.b.create("upgraded")
    site.c.create("upgraded")
    with site.mirror_run(site.flow("B", "C", "upgraded", "C->B.enabled = true")) as run:
        copy_more("before")
        assert "no ids" in str(site.dwcp("mirror", "status")["kafka_limits"])
        call(broker.stop())
        del broker.settings["inter.broker.protocol.version"]
        call(broker.start())
        copy_more("after")
        run.until(lambda: status_of(run, "upgraded")["state"] == "up", "the state")
        for source, _, target, _ in ways:
            report = site.dwcp("mirror", "verify", "upgraded", "--from", source, "--to", target)
            assert report["records"] == 6
        assert "no ids" not in str(site.dwcp("mirror", "status")["kafka_limits"])
