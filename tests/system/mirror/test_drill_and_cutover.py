"""Drill and cutover under `dwcp mirror run`, with stock clients and Kafka's own authorizer.

A is open to all where it has no ACL, and has none for `clicks`. B is closed.
"""

import contextlib
import itertools
import ssl
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import AsyncMock

import pytest
from confluent_kafka import KafkaException, Producer

from connectors.kafka.admin.access import Access
from connectors.kafka.log import KafkaLog
from schemas.errors import InvalidChangeError
from streams.mirror.rights.changes import AclChanges
from tests.harness.acls import acls, of_rows
from tests.harness.mirror_run import IDENTITY, TwoClusters
from tests.harness.polling import eventually
from tests.harness.secured_kafka import NODE, NODE_PASSWORD, secured_kafka
from tests.harness.servers import call
from tests.harness.stock import StockKafka

pytestmark = pytest.mark.long(
    "test_fences.py, state/test_two_tokens.py and simulation/test_cutover_safety.py"
)

APPLICATIONS = acls(
    "shop WRITE topic orders",
    "shop WRITE transactional-id shop-*",
    "billing READ topic orders",
    "billing READ group billing",
)
IN_BOTH = acls(
    f"{NODE} ALL topic dwcp.*",
    f"{NODE} ALL topic A.checkpoints.internal",
    "billing READ group oracle",  # of the stock reader
    f"{NODE} ALL topic orders",
    f"{NODE} READ group *",
    f"{NODE} WRITE transactional-id dwcp-*",
)
THERE, BACK = ("--from", "A", "--to", "B"), ("--from", "B", "--to", "A")


async def as_admin(kafka, added=(), removed=()):
    async with KafkaLog({"bootstrap_servers": kafka.broker.bootstrap}) as log:
        await log.change_acls([*added], [*removed])
        return await log.authorizer()


def stored(kafka):
    return {*call(as_admin(kafka)).acls}


def login(kafka, user):
    config = {
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": str(kafka.ca),
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": user,
        "sasl.password": NODE_PASSWORD,
    }
    return StockKafka(kafka.bootstrap, config)


@pytest.fixture
def clusters(tmp_path, monkeypatch):
    for name in ("XDG_DATA_HOME", "XDG_CONFIG_HOME"):  # or commands find the user's own processes
        monkeypatch.setenv(name, str(tmp_path / "commands"))
    with secured_kafka(tmp_path / "a", is_open=True) as a, secured_kafka(tmp_path / "b") as b:
        clusters = TwoClusters(tmp_path, a.broker.bootstrap, b.broker.bootstrap)
        clusters.secured = {"A": a, "B": b}
        for kafka, more in ((a, APPLICATIONS), (b, acls(f"{NODE} ALL topic clicks"))):
            call(kafka.add([Access("cluster", "", ("ALTER",))]))
            call(as_admin(kafka, IN_BOTH | more))
            for user in ("shop", "billing"):
                call(kafka.add_users(user))
        for topic in ("orders", "clicks"):
            clusters.a.create(topic)
        yield clusters


def flow(clusters, *lines):
    module = "org.apache.kafka.common.security.scram.ScramLoginModule"
    settings = [
        IDENTITY,
        "topics = orders, clicks",
        "groups = billing",
        "sync.group.offsets.enabled = true",
        "emit.heartbeats.enabled = false",
    ]
    for alias, kafka in clusters.secured.items():
        settings += (
            f"{alias}.bootstrap.servers = {kafka.bootstrap}",
            f"{alias}.security.protocol = SASL_SSL",
            f"{alias}.ssl.truststore.type = PEM",
            f"{alias}.ssl.truststore.location = {kafka.ca}",
            f"{alias}.sasl.mechanism = SCRAM-SHA-512",
            (
                f"{alias}.sasl.jaas.config = {module} required "
                f'username="{NODE}" password="{NODE_PASSWORD}";'
            ),
        )
    return clusters.mirror_run(clusters.properties("\n".join([*settings, *lines])))


@contextlib.contextmanager
def producing(kafka, transactional_id=None):
    """Write to `orders`, and restart after each error. Yields the values that are acknowledged."""
    config = login(kafka, "shop").config | {
        "enable.idempotence": True,
        "message.timeout.ms": 60_000,
    }
    acknowledged, stop, numbers = [], threading.Event(), itertools.count()
    name = transactional_id or kafka.bootstrap

    def write(producer):
        value, errors = f"{name} {next(numbers)}".encode(), []
        if transactional_id:
            producer.begin_transaction()
        producer.produce("orders", value, on_delivery=lambda error, _: errors.append(str(error)))
        while producer.flush(0.2) and not stop.is_set():
            continue
        if errors != ["None"]:
            raise PermissionError(errors)
        if transactional_id:
            producer.commit_transaction(60)
        acknowledged.append(value)

    def run():
        while not stop.wait(1):
            producer = Producer(config | {"transactional.id": transactional_id})
            # The client turns a fatal error during a callback into a SystemError.
            with contextlib.suppress(KafkaException, PermissionError, SystemError):
                if transactional_id:
                    producer.init_transactions(60)
                while not stop.wait(0.05):
                    write(producer)

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(run)
        try:
            eventually(lambda: len(acknowledged) > 10, "the first records")
            yield acknowledged
        finally:
            stop.set()
            running.result()


def kill_cutover_at(text, run, *options):
    words = ["mirror", "cutover", "orders", "--from", "a", "--to", "b", "--url", run.url, *options]
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen([sys.executable, "-m", "dwcp", *words], text=True, **pipes) as command:
        lines = []
        for line in command.stdout:
            lines.append(line)
            if line.startswith(text):
                command.kill()
        assert any(line.startswith(text) for line in lines), "".join(lines)


def until_synced(run):
    def is_synced():
        readiness = run.get("/mirror/readiness")
        moves = [standby["move"] for g in readiness["groups"] for standby in g["standbys"]]
        states = {row["state"] for row in readiness["topics"] if row["topic"] == "orders"}
        return moves == ["exact"] and states == {"up"}

    run.until(is_synced, "the mirror and the offset sync")


def check_abort_on_an_open_topic(clusters):
    a = clusters.secured["A"]
    before, words = stored(a), ("mirror", "cutover", "clicks", *THERE)
    login(a, "shop").write("clicks", [b"0"])
    with clusters.a.transaction("clicks", [b"1"]):
        result = clusters.dwcp(*words, "--producer=User:shop", "--wait=0", "--yes", exit_code=1)
    assert result["step"] == "transactions", result
    with pytest.raises(KafkaException, match="TOPIC_AUTHORIZATION_FAILED"):
        login(a, "shop").write("clicks", [b"denied"])
    assert login(a, "billing").read("clicks", committed=False)[0][1].value == b"1"
    clusters.dwcp(*words, "--abort")
    assert stored(a) == before


def check_a_trimmed_copy_is_refused(clusters, run):
    def has_warning():
        return any("TargetTrimmed" in row["reason"] for row in run.get("/mirror")["topics"])

    run.until(lambda: clusters.b.values("clicks") == [b"0", b"1"], "the copy")
    clusters.b.trim("clicks", max(clusters.b.read("clicks")[0]))
    run.until(has_warning, "the warning")
    words = ("mirror", "cutover", "clicks", *THERE, "--producer=User:shop", "--dry-run")
    assert "TargetTrimmed" in clusters.dwcp(*words, exit_code=1)["problems"][0]
    assert clusters.dwcp(*words, "--accept-warnings")["ok"]


def check_drill_against_a_loss(clusters, run):
    a, b = clusters.secured.values()
    with producing(b) as acknowledged:
        # A busy machine may fail a drill by its lag; the counts hold all the same.
        report = clusters.dwcp("mirror", "drill", *BACK, exit_code=None)
        run.until(lambda: run.get("/mirror")["topics"][0]["lag_records"] in range(5), "a usual lag")
        b.broker.kill()
    clusters.dwcp("mirror", "promote", "orders", *BACK, "--force")
    clusters.dwcp("mirror", "failover", "billing", "--to", "A", "--force")
    assert len({*acknowledged} - {*clusters.a.values("orders")}) <= report["lost"]
    assert (report["would_skip"], report["would_repeat"], report["missing_rights"]) == (0, 0, [])
    assert login(a, "shop").write("orders", [b"the fence is lifted"])


def test_cut_over_under_producers_that_never_stop_and_then_lose_the_new_source(clusters):
    a, b = clusters.secured.values()
    assert [call(as_admin(kafka)).is_open for kafka in (a, b)] == [None, False]
    with contextlib.ExitStack() as stack:
        with producing(a) as plain, producing(a, "shop-1") as transactional:
            offset, unread = [*clusters.a.read("orders", is_live=True)[0].items()][9]
            clusters.a.commit("billing", "orders", offset)
            with flow(clusters) as run:
                until_synced(run)
                report = clusters.dwcp("mirror", "drill", *THERE, exit_code=1)
                copied = acls("billing READ topic orders")
                assert of_rows(report["missing_rights"]) == APPLICATIONS - copied
                assert 'dwcp_mirror_drill_ok{origin="a"} 0' in run.ask("/metrics")[1]
                check_abort_on_an_open_topic(clusters)
                check_a_trimmed_copy_is_refused(clusters, run)
                for step in ("fence", "drain", "groups", "promote"):
                    kill_cutover_at(f"step: {step}", run)
                run.process.kill()
            run = stack.enter_context(flow(clusters))
            run.until(
                lambda: "up" in [r["state"] for r in run.get("/mirror")["topics"]], "a restart"
            )
            kill_cutover_at("step: grant", run)
            lines = ("A->B.enabled = false", "B->A.enabled = true", "topics = orders")
            back = stack.enter_context(flow(clusters, *lines))
            kill_cutover_at("step: reverse", run, "--source-url", back.url)
            assert clusters.dwcp("mirror", "cutover", "orders", *THERE, "--yes")["reversed"]

        values = login(b, "billing").values("orders")
        assert [value for value in values if value.startswith(b"shop")] == transactional
        assert [value for value in values if not value.startswith(b"shop")] == plain
        assert next(iter(clusters.b.unread("billing", "orders")[0].values())) == unread
        assert stored(b) >= APPLICATIONS
        assert all(acl.is_allowed and acl.principal != "User:*" for acl in stored(b))
        run.process.kill()

        check_drill_against_a_loss(clusters, back)
        assert next(iter(clusters.a.unread("billing", "orders")[0].values())) == unread


def check_a_grant_locks_nobody_out(clusters):
    a, b = clusters.secured.values()
    narrowed = acls("* WRITE transactional-id batch", "deny billing ALL transactional-id batch")
    call(as_admin(a, narrowed))
    before = call(as_admin(b, acls("billing WRITE transactional-id batch"))).acls
    report = clusters.dwcp("mirror", "drill", *THERE, "--grant", exit_code=1)
    assert "would lock out User:billing" in str(report["problems"])
    assert stored(b) == {*before}
    Producer(login(b, "billing").config | {"transactional.id": "batch"}).init_transactions(60)
    call(as_admin(a, removed=narrowed))
    return report


async def fence_as_node(kafka, denials):
    client = {
        "bootstrap_servers": kafka.bootstrap,
        "security_protocol": "SASL_SSL",
        "ssl_context": ssl.create_default_context(cafile=kafka.ca),
        "sasl_mechanism": "SCRAM-SHA-512",
        "sasl_plain_username": NODE,
        "sasl_plain_password": NODE_PASSWORD,
    }
    async with KafkaLog(client) as log:
        await AclChanges("a", log, audit=AsyncMock(), ledger=AsyncMock()).fence(sorted(denials))


def check_a_fence_against_dwcp_is_undone(kafka):
    """A plan names DWCP when it logs in by a certificate, which does not show its principal."""
    before = stored(kafka)
    denials = acls(*(f"deny {user} WRITE topic orders" for user in ("billing", NODE, "shop")))
    with pytest.raises(InvalidChangeError, match=f"User:{NODE}"):
        call(fence_as_node(kafka, denials))
    assert stored(kafka) == before


def check_a_group_with_another_home_is_not_ready(clusters, run):
    def is_stray():
        return [group["is_stray"] for group in run.get("/mirror/readiness")["groups"]] == [True]

    run.post("/mirror/groups", {"group": "app-*", "home": "b"})
    clusters.a.commit("app-new", "orders", 1)
    run.until(is_stray, "the group that is not synced")
    run.post("/mirror/groups/remove", {"group": "app-*"})


def test_grants_and_fences_hit_only_the_applications_and_are_missed_when_they_vanish(clusters):
    a, b = clusters.secured.values()
    like_a_node = acls("shop WRITE topic dwcp.*", "deny shop ALL transactional-id dwcp-*")
    followed = acls("deny audit READ topic orders")
    call(as_admin(a, like_a_node | followed))
    call(as_admin(b, acls("audit READ topic ord*")))
    login(a, "shop").write("orders", [b"0"])
    check_a_fence_against_dwcp_is_undone(a)
    with flow(clusters, "topics = orders") as run:
        run.until(lambda: clusters.b.values("orders") and followed < stored(b), "the copy")
        own, locked_out = check_a_grant_locks_nobody_out(clusters)["rights_notes"]
        assert own.endswith(f"application: User:{NODE}")
        assert "User:audit" in locked_out
        check_a_group_with_another_home_is_not_ready(clusters, run)

        declared = {kafka: stored(kafka) for kafka in (a, b)}
        clusters.dwcp("mirror", "cutover", "orders", *THERE, "--no-reverse", "--yes")
        assert login(b, "shop").write("orders", [b"granted"])
        with pytest.raises(KafkaException, match="TOPIC_AUTHORIZATION_FAILED"):
            login(a, "shop").write("orders", [b"fenced"])

        for kafka, kept in declared.items():  # as Strimzi's User Operator does
            call(as_admin(kafka, removed=stored(kafka) - kept))
        lost = {acl for acl in APPLICATIONS if acl.principal == "User:shop"}
        lost |= acls("deny shop WRITE topic orders")
        run.until(
            lambda: of_rows(run.get("/mirror/readiness")["vanished_acls"]) == lost, "a report"
        )
        assert of_rows(clusters.dwcp("mirror", "readiness", "--forget-acls")["forgotten"]) == lost
        run.until(lambda: not run.get("/mirror/readiness")["vanished_acls"], "the report's end")
