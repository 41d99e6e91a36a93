"""What operators do to the clusters of a `dwcp mirror run` after it has gone live."""

import pytest

from tests.harness.mirror_run import TwoClusters
from tests.harness.polling import eventually
from tests.harness.regions import new_broker, running

pytestmark = [
    pytest.mark.timeout(400),
    pytest.mark.long("simulation/test_mirror_doctor.py and test_mirror_lost_positions.py"),
]

UNFIT_AS_TARGET = {
    "transaction.state.log.replication.factor": "3",
    "offsets.topic.replication.factor": "3",
    "transaction.max.timeout.ms": "5000",
    "group.min.session.timeout.ms": "10000",
}
WAY = ("--from", "A", "--to", "B")


@pytest.fixture(scope="module")
def clusters(tmp_path_factory):
    folder = tmp_path_factory.mktemp("day-two")
    a, b = new_broker(folder / "a", UNFIT_AS_TARGET), new_broker(folder / "b")
    with running(a, b):
        yield TwoClusters(folder, a.bootstrap, b.bootstrap)


def states(run):
    return {row["topic"]: row["state"] for row in run.get("/mirror")["topics"]}


def test_the_doctor_names_what_would_keep_run_from_starting(clusters):
    clusters.a.create("dwcp.settings")
    clusters.a.create("dwcp_audit")  # Kafka takes it for the same name as dwcp.audit
    before = clusters.a.topics()
    path = clusters.properties("A->B.enabled = false\nB->A.enabled = true\ntopics = none.*")
    one_replica = path.with_name("one-replica.yaml")
    one_replica.write_text("state: {replication_factor: 1}")
    for options, about_creation in (
        ((), "is above its 1 brokers"),
        (("--config", one_replica), "dwcp.audit could not be"),
    ):
        report = clusters.dwcp("mirror", "doctor", path, *options, exit_code=1)
        texts = [problem["text"] for problem in report["problems"]]
        expected = (*UNFIT_AS_TARGET, "dwcp.settings has cleanup.policy", about_creation)
        counts = [sum(words in text for text in texts) for words in expected]
        assert counts == [1] * len(texts), texts
    assert clusters.a.topics() == before


def test_a_raised_size_limit_and_a_clean_up_job_need_no_command(clusters):
    a, b, large = clusters.a, clusters.b, bytes(2_000_000)
    doomed = [f"jobs-{number}" for number in range(5)]
    for name in ("jobs", *doomed):
        a.create(name)
    with clusters.mirror_run(clusters.properties("topics = jobs.*")) as run:
        run.until(lambda: [*states(run).values()] == ["up"] * 6, "the mirror topics")
        run.post("/mirror/pause", {"from": "a", "topic": doomed[0]})
        a.alter("jobs", {"max.message.bytes": "3000000"})
        eventually(lambda: a.settings("jobs")["max.message.bytes"] == "3000000", "the limit")
        a.write("jobs", [large], config={"message.max.bytes": 3_000_000})
        for name in doomed:
            a.delete(name)
            b.delete(f"A.{name}")
        run.until(lambda: b.values("A.jobs") == [large], "the large record")
        run.until(lambda: states(run) == {"jobs": "up"}, "a status without the deleted topics")
        assert doomed[0] not in str(run.get("/mirror/rules"))
    assert {name for name in b.topics() if "jobs" in name} == {"A.jobs"}


def test_it_goes_on_exactly_after_its_own_topics_were_deleted(clusters):
    a, b, values = clusters.a, clusters.b, [b"%d" % number for number in range(6)]
    a.create("orders", 2)
    a.write("orders", values[:5], 1)
    path = clusters.properties("topics = orders")
    with clusters.mirror_run(path) as run:
        run.until(lambda: b.values("A.orders", 1) == values[:5], "the copy")
    own = {name for name in b.topics() if not name.startswith(("__", "A.orders"))}
    for name in own:
        b.delete(name)
    eventually(lambda: not own & b.topics(), "their deletion")
    a.write("orders", values[5:], 1)
    a.write("orders", [b"first"])
    with clusters.mirror_run(path) as run:
        run.until(lambda: "to go on at offset 5" in str(run.get("/mirror")), "the exact offset")
        clusters.dwcp("mirror", "resume", "orders", *WAY, "--at", "next")
        run.until(lambda: b.records("A.orders") == a.records("orders"), "an equal copy")
