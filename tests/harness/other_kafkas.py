"""Three clusters for `dwcp mirror run`. Import the fixture `site` to share them.

A is Kafka 2.8 with ZooKeeper, and C another without topic ids. B is the current Kafka, behind a
proxy that can imitate other clusters.
"""

import contextlib

import pytest

from tests.harness.faults import api_versions
from tests.harness.faults.broker import FrontedBroker
from tests.harness.kafka import unique_topic
from tests.harness.kafka_versions import OLD_KAFKA
from tests.harness.mirror_run import TwoClusters
from tests.harness.regions import new_broker, running
from tests.harness.stock import StockKafka
from tests.harness.zookeeper import NO_TOPIC_IDS

WITHOUT_TRANSACTIONS = "dwcp.topics.without.transactions = .*"
_STATUS = ("state", "cause", "reason")


class Site(TwoClusters):
    def __init__(self, folder):
        self.old = new_broker(folder / "a", version=OLD_KAFKA)
        self.current = FrontedBroker(folder / "b")
        self.without_ids = new_broker(folder / "c", NO_TOPIC_IDS, version=OLD_KAFKA)
        super().__init__(folder, self.old.bootstrap, self.current.direct_bootstrap)
        self.c = StockKafka(self.without_ids.bootstrap)

    @contextlib.contextmanager
    def b_as(self, profile):
        """Let B imitate a profile of `api_versions`, or the one of that name, during a block."""
        name = profile if isinstance(profile, str) else ""
        behaviour = api_versions.BEHAVIOURS.get(name, api_versions.Behaviour())
        proxy = self.current.proxy
        with proxy.capped(getattr(api_versions, name, profile)), proxy.behaving(behaviour):
            yield

    def flow(self, source, target, topics, lines=""):
        """Return a file with that one flow."""
        return self.properties(f"""
            clusters = A, B, C
            B.bootstrap.servers = {self.current.bootstrap}
            C.bootstrap.servers = {self.without_ids.bootstrap}
            A->B.enabled = false
            {source}->{target}.enabled = true
            topics = {topics}
            sync.group.offsets.enabled = true
            {lines}
        """)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    site = Site(tmp_path_factory.mktemp("other-kafkas"))
    with running(site.old, site.current, site.without_ids):
        yield site


def numbered(stem, count):
    return [f"{stem}{number}".encode() for number in range(count)]


def status_of(run, topic):
    rows = run.get("/mirror")["topics"]
    return next((row for row in rows if row["topic"] == topic), dict.fromkeys(_STATUS, ""))


def migrate(site, source, target, lines=""):
    """Copy a new topic across a restart, verify it, and move its group; return its warnings.

    They include the weaker guarantees of both clusters.
    """
    origin, destination = getattr(site, source.lower()), getattr(site, target.lower())
    topic = unique_topic("orders")
    copy = f"{source}.{topic}"
    origin.create(topic, 2, {"retention.ms": "123456789"})
    with origin.transaction(topic, [b"aborted"], commit=False):
        pass
    offsets = origin.write(topic, numbered("a", 3), config={"compression.type": "lz4"})
    origin.commit(topic, topic, offsets[1])
    path = site.flow(source, target, topic, f"groups = {topic}\n{lines}")

    def is_copied():
        return destination.records(copy) == origin.records(topic)

    with site.mirror_run(path) as run:
        run.until(is_copied, "the copy")
    origin.write(topic, numbered("b", 3), partition=1)
    with site.mirror_run(path) as run:
        run.until(is_copied, "each record once, after a restart")
        assert (
            site.dwcp("mirror", "verify", topic, "--from", source, "--to", target)["records"] == 6
        )
        run.until(lambda: destination.committed(topic, copy), "the group's offset")
        assert site.dwcp("mirror", "failover", topic, "--to", target)["moved"]
        status, limits = status_of(run, topic), run.get("/mirror")["kafka_limits"]
    assert [record.value for record in destination.unread(topic, copy)[0].values()] == [
        b"a1",
        b"a2",
    ]
    assert destination.settings(copy)["retention.ms"] == "123456789"
    assert status["state"] == "up", status
    limits = [f"{region}: {text}" for region, texts in limits.items() for text in texts]
    return "\n".join([*status["warnings"], *limits])
