"""No file, or set of files, makes records or topics go round. In virtual time."""

import pytest

from connectors.log import TopicSpec
from connectors.memory import MemoryLog
from schemas.access_errors import KafkaAccessError
from streams import topics
from tests.harness.simulated.mirror_clusters import Cluster
from tests.harness.simulated.mirror_files import IDENTITY, SETTLED_S
from tests.harness.waiting import pause_s


def hide_marks(monkeypatch, is_hidden):
    """The source's login may neither see nor read dwcp.settings in some clusters."""

    class SourceLog(MemoryLog):
        async def list_topics(self):
            names = await super().list_topics()
            return [n for n in names if n != topics.SETTINGS or not is_hidden(self._cluster)]

        async def end_offsets(self, topic, partitions=None):
            if topic == topics.SETTINGS and is_hidden(self._cluster):
                raise KafkaAccessError(f"no right to describe {topic}")
            return await super().end_offsets(topic, partitions)

    monkeypatch.setattr("tests.harness.simulated.mirror_world.MemoryLog", SourceLog)


@pytest.fixture
def hidden_marks(monkeypatch):
    hide_marks(monkeypatch, lambda _: True)


@pytest.mark.parametrize("before", ["", "a"])
async def test_a_topic_is_not_mirrored_into_itself(processes, before):
    cluster = Cluster("orders")
    cluster.write("orders", before)
    mirror = processes.start(cluster, cluster, IDENTITY)
    await pause_s(10)
    cluster.write("orders", "b")

    row = (await processes.rows(mirror))["orders"]

    assert (row["state"], cluster.values("orders")) == ("stopped", f"{before} b".strip())
    assert "source and target are one cluster" in row["reason"]
    assert cluster.describe("orders").settings == {}


@pytest.mark.parametrize("are_marks_hidden", [False, True])
@pytest.mark.parametrize("alias", ["a", "A"])
async def test_a_prefix_works_within_one_cluster(processes, request, alias, are_marks_hidden):
    if are_marks_hidden:
        request.getfixturevalue("hidden_marks")
    cluster = Cluster("orders")
    cluster.write("orders", "x")
    mirror = processes.start(cluster, cluster, aliases=(alias, "b"))

    assert await processes.states(mirror) == {"orders": "up"}

    copy = f"{alias}.orders"
    assert (cluster.user_topics(), cluster.values(copy)) == ({"orders", copy}, "x")
    assert [(row["topic"], row["is_copy"]) for row in mirror.status.left_out()] == [(copy, True)]


async def test_two_prefixes_within_one_cluster_do_not_copy_each_other(processes):
    cluster = Cluster("orders")
    for alias in "xy":
        mirror = processes.start(cluster, cluster, aliases=(alias, "b"))

    assert await processes.states(mirror) == {"orders": "up"}
    assert cluster.user_topics() == {"orders", "x.orders", "y.orders"}


@pytest.mark.parametrize("equal", ["cluster id", "topic id"])
async def test_one_equal_id_is_no_loop(processes, equal):
    a, b = Cluster("orders"), Cluster("orders")
    if equal == "cluster id":
        b.cluster_id = a.cluster_id
        b.recreate("orders")
    assert (a.topic_id("orders") == b.topic_id("orders")) == (equal == "topic id")
    a.write("orders", "x")

    assert await processes.states(processes.start(a, b, IDENTITY)) == {"orders": "up"}
    assert b.values("orders") == "x"


@pytest.mark.long
@pytest.mark.parametrize("size", [2, 3])
async def test_prefixes_end_after_one_round_whatever_the_aliases(processes, size):
    ring = [Cluster("t"), *(Cluster() for _ in range(size - 1))]
    for number, source in enumerate(ring):
        processes.start(source, ring[(number + 1) % size], aliases=(f"s{number}", f"d{number}"))
    await pause_s(120)

    assert [c.user_topics() for c in ring] == [{"t"}, {"s0.t"}, {"s1.s0.t"}][:size]


@pytest.mark.usefixtures("hidden_marks")
async def test_without_marks_prefixes_end_by_their_names(processes):
    a, b = Cluster("t"), Cluster()
    mirror = processes.start(a, b, aliases=("s0", "d0"))
    processes.start(b, a, aliases=("s1", "d1"))
    await pause_s(120)

    assert (a.user_topics(), b.user_topics()) == ({"t", "s1.s0.t"}, {"s0.t"})
    assert "loop" in (await processes.rows(mirror))["s1.s0.t"]["reason"]


@pytest.mark.long
@pytest.mark.parametrize("marks", ["read", "read after a race", "hidden"])
@pytest.mark.parametrize("size", [2, 3])
async def test_a_ring_of_empty_topics_with_one_name_is_opened(processes, request, size, marks):
    if marks == "hidden":
        request.getfixturevalue("hidden_marks")
    ring, mirrors = [Cluster("t") for _ in range(size)], []
    for number, source in enumerate(ring):
        aliases = (f"s{number}", f"d{number}")
        mirrors.append(processes.start(source, ring[(number + 1) % size], IDENTITY, aliases))
        await pause_s(20 if marks == "read" else 0)
    await pause_s(60)
    ring[0].write("t", "x")

    await pause_s(SETTLED_S)
    rows = [(await processes.shown(mirror))["t"] for mirror in mirrors]

    assert ring[0].values("t") == "x"
    assert {cluster.values("t") for cluster in ring} <= {"x", ""}
    (stopped,) = [row for row in rows if row["state"] == "stopped"]
    assert "loop" in stopped["reason"]
    assert stopped["cause"] == ("UnknownPosition" if marks == "hidden" else "Refused")


@pytest.mark.long
async def test_a_chain_of_files_carries_the_first_one_s_mirror_topics(processes):
    a, b, c = Cluster("t"), Cluster(), Cluster()
    a.write("t", "x")
    await processes.states(processes.start(a, b))

    assert await processes.states(processes.start(b, c, aliases=("B", "C"))) == {"A.t": "up"}
    assert c.values("B.A.t") == "x"


async def test_a_selected_topic_is_copied_or_named_whatever_it_is_called(processes):
    a, b = Cluster("b.orders"), Cluster()
    mirror = processes.start(a, b, IDENTITY)
    await pause_s(10)
    a.create(TopicSpec("b.payments", 1))
    a.create(TopicSpec("dwcp.notes", 1))

    assert await processes.states(mirror) == {"b.orders": "up", "b.payments": "up"}
    assert [(row["topic"], row["is_copy"]) for row in mirror.status.left_out()] == [
        ("dwcp.notes", False)
    ]


@pytest.mark.long_except("False")
@pytest.mark.parametrize("is_lowest", [False, True])
async def test_a_ring_that_one_flow_cannot_see_is_opened_by_the_other(
    processes, monkeypatch, is_lowest
):
    a, b = sorted((Cluster("t"), Cluster("t")), key=lambda c: c.cluster_id, reverse=is_lowest)
    hide_marks(monkeypatch, lambda cluster: cluster is b)
    sighted = processes.start(a, b, IDENTITY)
    await pause_s(10)
    processes.start(b, a, IDENTITY, ("X", "Y"))
    await pause_s(10)

    assert await processes.states(sighted) == {"t": "Refused"}
