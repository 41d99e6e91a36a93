"""The cases that `tests/system/mirror/test_other_kafkas.py` has no time for."""

import os

import pytest

from streams.mirror.topics.provisioner import RETRY_SETTINGS_S
from tests.harness.faults.api_versions import Api
from tests.harness.faults.kafka_proxy import Action
from tests.harness.other_kafkas import WITHOUT_TRANSACTIONS, migrate, numbered, site, status_of
from tests.harness.servers import call
from tests.harness.waiting import pause_s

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


def test_a_backlog_fits_into_the_requests_of_event_hubs(site):
    site.a.create("backlog", 4)
    for partition in range(4):
        site.a.write("backlog", [os.urandom(1_000) for _ in range(5_000)], partition)
    lines = f"{WITHOUT_TRANSACTIONS}\nB.producer.max.request.size = 1000000"
    with site.b_as("EVENT_HUBS"), site.mirror_run(site.flow("A", "B", "backlog", lines)) as run:
        run.until(lambda: site.b.records("A.backlog") == site.a.records("backlog"), "the copy")
    assert site.current.proxy.oversized_count == 0


def test_a_mirror_does_not_alter_the_times_that_redpanda_has_shortened(site):
    site.a.create("endless", settings={"retention.ms": str(2**63 - 1)})
    site.a.write("endless", [b"a"])
    with (
        site.b_as("REDPANDA"),
        site.current.proxy.fault(Api.INCREMENTAL_ALTER_CONFIGS, Action.DELAY, "endless") as altered,
        site.mirror_run(site.flow("A", "B", "endless")) as run,
    ):
        run.until(lambda: site.b.values("A.endless") == [b"a"], "the copy")
        call(pause_s(2 * RETRY_SETTINGS_S))
        status = status_of(run, "endless")
    assert site.b.settings("A.endless")["retention.ms"] == "9223372036854"
    assert (status["state"], status["warnings"], altered.hits) == ("up", [], 0)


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
