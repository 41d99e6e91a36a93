"""`dwcp mirror doctor` on clusters with an authorizer. With real MirrorMaker 2: see tests/soak."""

import pytest

from connectors.embedded.host import free_port
from tests.harness.cli import dwcp
from tests.harness.doctor import causes, counts, grant, secured, write_again
from tests.harness.mirror_run import IDENTITY

__all__ = ["secured"]
pytestmark = pytest.mark.timeout(400)

SYNCED = "sync.group.offsets.enabled = true\n"


@pytest.mark.long("simulation/test_mirror_doctor.py")
def test_it_changes_nothing_and_its_rights_and_plan_are_those_of_run(secured):
    a, b, lines = secured.a, secured.b, f"{SYNCED}topics = orders\ngroups = billing"
    a.create("orders", 2, {"retention.ms": "123456789"})
    b.create("bystander")
    a.write("orders", [b"0", b"1"])
    before = secured.state()
    secured.dwcp("mirror", "doctor", secured.properties(lines))  # a super user could create topics
    assert secured.state() == before

    a.commit("billing", "orders", 1)
    path = secured.file_of("mirror", lines)
    denied = secured.dwcp("mirror", "doctor", path, exit_code=1)
    assert {*counts(denied).values()} == {(None, None)}
    for alias, kafka in (("A", a), ("B", b)):
        rights = (*denied["missing_rights"], *denied["unknown_rights"])
        grant(kafka, "mirror", [right for right in rights if right["cluster"] == alias])
    grant(b, "mirror", [{"kind": "topic", "name": "bystander", "operations": ["ALL"]}])
    planned = secured.dwcp("mirror", "doctor", path)["changes"]

    with secured.mirror_run(path) as run:
        run.until(lambda: b.committed("billing", "A.orders"), "the group's offsets")
        names = {"bystander", *(change["topic"] for change in planned)}
        run.until(lambda: {t for t in b.topics() if t[:2] != "__"} == names, "the planned topics")
        run.until(lambda: b.committed("billing", "A.orders")[0].offset == 1, "the exact offset")
        acts = secured.dwcp("audit", "list", "--url", run.url)["acts"]
        report = secured.audit(lines)
    made = [c for act in acts if act["act"] == "mirror change" for c in act["content"]]
    assert [{"cluster": "B", **c} for c in made] == [c for c in planned if c["topic"] == "A.orders"]
    assert (counts(report), report["changes"]) == ({"orders": (0, 0), "billing": (0, 0)}, [])


@pytest.mark.long("the test above, and simulation/test_mirror_doctor.py")
async def test_a_reader_finds_planted_faults(secured):
    a, b, lines = secured.a, secured.b, f"{SYNCED}topics = payments"
    a.create("payments")
    b.create("A.payments")
    a.write("payments", [b"%d" % n for n in range(100)])
    records = a.records("payments")[0]
    write_again(b, "A.payments", records[:10] + records[17:40] + records[35:90])
    a.commit("[b]$x", "payments", 60)
    b.commit("[b]$x", "A.payments", 60 - 7 + 5 + 3)

    report = secured.audit(lines, exit_code=1)
    code, text = await dwcp("mirror", "doctor", secured.file_of("reader", lines))

    assert counts(report) == {"payments": (7, 5), "[b]$x": (3, 0)}
    assert "MissingRight" not in causes(report)
    assert (code, "MissingRight: B: " in text) == (1, True)
    assert "GroupWouldSkip: A->B: [b]$x would skip 3 records of payments/0" in text
    assert (
        "--allow-principal User:reader --operation Read --group=dwcp-b-from-a '--group=[b]$x'"
        in text
    )


@pytest.mark.long("the first test, and simulation/test_mirror_doctor.py")
def test_a_silent_cluster_and_flows_that_cannot_work_are_findings(secured):
    secured.a.create("shared")
    path = secured.properties(f"""
        clusters = A, B, Twin, Silent
        Twin.bootstrap.servers = {secured.brokers[0].bootstrap}
        Silent.bootstrap.servers = 127.0.0.1:{free_port()}
        Twin->B.enabled = true
        Silent->B.enabled = true
        A->B.replication.factor = 3
        topics = shared
        {IDENTITY}
    """)
    report = secured.dwcp("mirror", "doctor", path, exit_code=1)

    flows, factor, silent = sorted(problem["text"] for problem in report["problems"])
    assert flows.startswith("B: several flows lead to shared")
    assert factor.startswith("B: the replication factor of new topics, 3,")
    assert silent.startswith("Silent: ")
    assert [row["cluster"] for row in report["clusters"] if not row["kafka_at_least"]] == ["Silent"]
