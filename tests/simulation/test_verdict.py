"""Health is not `ok` for long while data does not arrive, and is `ok` again after the repair."""

import asyncio
import contextlib
from unittest.mock import patch

import pytest
from click.testing import CliRunner

from connectors.log import NewRecord, TopicSpec
from dwcp.cli.status import status
from streams import topics
from streams.monitoring.problems import Problem, ProblemKind, Severity
from streams.settings_topic import save_setting
from tests.harness.certs import CLUSTER, Certificates, expire
from tests.harness.simulated.nodes.kafka import Outage
from tests.harness.simulated.nodes.world import LEAN, Timers, World
from tests.harness.waiting import pause_s
from tests.harness.web_node import ON

NOTICED_S = 40


def new_world(names=("east", "west"), **settings):
    state = {"partition_count": 2}
    return World(names, settings=LEAN | {"state": state} | settings, rare=Timers.BESIDE_STATE)


def causes(node):
    return {row["kind"]: row["cause"] for row in node.product.verdict()["problems"]}


def unhealthy(*regions):
    nodes = (node for region in regions for node in region.nodes)
    return {node: causes(node) for node in nodes if node.product.verdict()["health"] != "ok"}


async def becomes_healthy(world):
    for _ in range(60):
        await pause_s(1)
        if not unhealthy(*world):
            break
    await stays_healthy(world, 3)


async def stays_healthy(regions, duration_s):
    for _ in range(duration_s):
        assert not unhealthy(*regions)
        await pause_s(1)


async def shown_everywhere(node, kind):
    """Check that all readers show a problem, and return the exit code of `--check`."""
    answer = await node.read("/status")
    row = next(row for row in answer["problems"] if row["kind"] == kind)
    overview = await node.read("/overview")
    assert overview["health"] == answer["health"]
    assert kind in [row["kind"] for row in overview["problems"]]
    async with node.world.http.get(f"{node.url}/metrics") as response:
        metrics = await response.text()
    assert f'dwcp_problem{{kind="{kind}"' in metrics
    result = await asyncio.to_thread(CliRunner().invoke, status, ["--check", "--url", node.url])
    assert row["remedy"] in " ".join(result.stdout.split())
    assert f"dwcp_healthy {1 - result.exit_code}.0" in metrics
    assert (await node.get("/ready"))[0] == 200
    async with node.region.client() as dwcp:
        health = await dwcp.health()
    assert health.is_healthy == (result.exit_code == 0)
    assert kind in [row["kind"] for row in health.problems]
    assert len(health) == 4  # released programs may unpack it
    return result.exit_code


@contextlib.contextmanager
def one_way_cut(world):
    world.cut("east", "west", is_one_way=True)
    yield
    world.heal()


@contextlib.contextmanager
def blocked_port(world, slot=0):
    """Nobody can dial one node of west, while its own connections work."""
    loop, port = asyncio.get_running_loop(), (world["west"].slots[slot].address, 7400)
    connect = loop.sock_connect

    async def connect_elsewhere(near, address):
        if address[:2] == port:
            raise ConnectionRefusedError
        await connect(near, address)

    with patch.object(loop, "sock_connect", connect_elsewhere):
        world["west"].slots[slot].exchange.restart("the firewall")
        yield


def silent_kafka(world):
    return patch.object(world["west"].kafka, "outage", Outage.SILENT)


@contextlib.contextmanager
def stuck_receiver(world):
    """Its sessions stay up, but one partition takes nothing."""
    released, owned = asyncio.Event(), world["west"].node.manager.get(0)
    append = owned.replicas.append

    async def append_later(*arguments):
        await released.wait()
        return await append(*arguments)

    with patch.object(owned.replicas, "append", append_later):
        yield
    released.set()


@pytest.mark.long
@pytest.mark.parametrize("fault", [one_way_cut, blocked_port, silent_kafka, stuck_receiver])
async def test_both_ends_show_a_fault_until_it_is_repaired(fault):
    async with new_world() as world:
        await world.start()
        await becomes_healthy(world)
        with fault(world):
            await pause_s(NOTICED_S)
            for _ in range(5):
                assert len(unhealthy(*world)) == 2
                await pause_s(1)
            assert "state_too_old" in causes(world["west"].node)
            assert "evict" not in str([region.node.product.verdict() for region in world])
        await becomes_healthy(world)


@pytest.mark.long
async def test_both_ends_name_the_partitions_of_a_node_that_is_not_reached():
    async with new_world() as world:
        world["west"].node_count = 2
        await world.start()
        await becomes_healthy(world)
        hidden = world["west"].slots[1]
        (partition,) = hidden.manager.active
        with blocked_port(world, 1):
            await pause_s(15)
            assert f"partition {partition}" in causes(world["east"].node)["partitions_unreached"]
            assert f"partition {partition}: east answers" in causes(hidden)["no_route"]
        await becomes_healthy(world)


async def test_a_thin_link_makes_state_topics_and_logs_too_old_at_both_ends():
    async with new_world(mirror=ON) as world:
        east, west = world
        east.cluster.create(TopicSpec("orders", 1))
        await world.start()
        async with east.client() as source, west.client() as target:
            await target.copy("orders", "east")
            await source.append_log("journal", [(1, 1, b"")], wait="one")
            await becomes_healthy(world)
            await source.shape_link(pacing_mbit_s=0.1)
            for number in range(2, 60):
                noise = world.dice.randbytes(30_000)
                await source.put(f"vm-{number}", {"noise": noise.hex()}, type="vm")
                await source.append_log("journal", [(1, number, noise)], wait="none")
                east.cluster.append("orders", 0, NewRecord(b"", noise))
                await pause_s(1)
                if number > 50:
                    assert causes(east.node).keys() >= {"peer_behind", "log_too_old"}
                    assert "state_too_old" in causes(west.node)
            assert await shown_everywhere(east.node, "peer_behind") == 1
            await source.shape_link(pacing_mbit_s=0)
        await becomes_healthy(world)


async def test_a_slow_mirror_is_too_old_at_both_ends_unless_it_is_paused():
    async with new_world(mirror=ON) as world:
        east, west = world
        east.cluster.create(TopicSpec("orders", 1))
        await world.start()
        rule = {"from": "east", "topic": "orders"}
        assert (await west.node.post("/mirror", rule | {"limit_mib_s": 0.01}))[0] == 200
        for _ in range(NOTICED_S):
            east.cluster.append("orders", 0, NewRecord(b"", world.dice.randbytes(200_000)))
            await pause_s(1)
        assert all("topic_too_old" in causes(region.node) for region in world)
        await west.node.post("/mirror/pause", rule)
        await becomes_healthy(world)


@pytest.mark.long
async def test_a_first_copy_is_a_warning_but_a_later_backlog_is_not():
    async with new_world(mirror=ON) as world:
        east, west = world

        def write_backlog():
            for number in range(70):
                east.cluster.append("orders", 0, NewRecord(b"%d" % number, bytes(10_000)))

        east.cluster.create(TopicSpec("orders", 1))
        write_backlog()
        await world.start()
        await pause_s(NOTICED_S)
        await west.node.post("/mirror", {"from": "east", "topic": "orders", "limit_mib_s": 0.01})
        await becomes_healthy(world)
        await stays_healthy(world, NOTICED_S)
        for region in world:
            assert await shown_everywhere(region.node, "topic_too_old") == 0
        await stays_healthy(world, NOTICED_S)

        write_backlog()
        await pause_s(NOTICED_S)
        assert all("topic_too_old" in found for found in unhealthy(*world).values())
        assert len(unhealthy(*world)) == 2


@pytest.mark.long
@pytest.mark.parametrize(
    "kinds", [{"peer_behind", "state_too_old"}, {"log_too_old", "topic_too_old"}], ids=min
)
async def test_a_new_region_that_gets_state_or_a_log_slowly_is_a_warning_at_both_ends(kinds):
    async with new_world(mirror=ON, state={"partition_count": 1}) as world:
        east, west = world
        east.configure(link={"pacing_mbit_s": 2})
        await world.start("east")
        async with east.client() as source:
            for number in range(1, 60):
                noise = world.dice.randbytes(200_000)
                if "peer_behind" in kinds:
                    await source.put(f"vm-{number}", {"noise": noise.hex()}, type="vm")
                else:
                    await source.append_log("journal", [(1, number, noise)], wait="none")
        await pause_s(NOTICED_S)
        await world.start("west")
        await pause_s(5)
        seen = set()
        for _ in range(70):
            await stays_healthy(world, 1)
            seen.update(causes(east.node), causes(west.node))
        assert seen >= kinds


async def test_regions_that_are_idle_withhold_or_have_left_do_not_age():
    async with new_world(("east", "west", "north")) as world:
        east, west, north = world
        east.configure(residency={"key_spaces": {"patients": []}})
        west.configure(state={"replicated": False})
        await world.start()
        await becomes_healthy(world)
        for region in (east, west):
            async with region.client() as dwcp:
                await dwcp.put("patients/17", {}, type="patient")
                await dwcp.leave("north")
        await north.stop()
        await stays_healthy(world, NOTICED_S)


@pytest.mark.long_except("cut")
@pytest.mark.parametrize("loss", ["recreated", "cut"])
async def test_lost_settings_fail_the_check_until_they_are_stored_again(loss):
    async with new_world(mirror=ON) as world:
        east, west = world
        east.cluster.create(TopicSpec("orders", 1))
        await world.start()
        rule = {"from": "east", "topic": "orders"}
        await west.node.post("/mirror", rule)
        await becomes_healthy(world)
        ((_, end),) = west.cluster.offsets(topics.SETTINGS)
        await west.node.post("/mirror/pause", rule)
        await pause_s(0.1)
        if loss == "cut":
            west.cluster.cut_end(topics.SETTINGS, 0, end)
        else:
            west.cluster.recreate(topics.SETTINGS)
        await pause_s(15)

        assert "mirror/east/orders" in causes(west.node)["settings_lost"]
        assert await shown_everywhere(west.node, "settings_lost") == 1
        events = (await west.node.read("/events"))["events"]
        assert "Settings lost (kafka)" in [event["title"] for event in events]
        await west.node.post("/mirror", rule)
        await becomes_healthy(world)


@pytest.mark.parametrize(
    ("key", "severity", "advice"),
    [
        ("trimmed/dwcp.wal.raft/01/2", "degraded", "check each log's origin"),
        ("mirror-drill/east", "degraded", "do not repeat those"),
        ("acls/east.orders", "degraded", "compare these topics' ACLs"),
        ("retired/west-9/url", "warning", "restart this region's nodes"),
        ("of-a-later-release/x", "degraded", "repeat the commands"),
    ],
)
async def test_the_remedy_for_a_lost_key_fits_its_kind(key, severity, advice):
    async with new_world(("west",)) as world:
        west = world["west"]
        await world.start()
        await becomes_healthy(world)
        ((_, end),) = west.cluster.offsets(topics.SETTINGS)
        await save_setting(west.open_log(), key, 1)
        await pause_s(1)
        west.cluster.cut_end(topics.SETTINGS, 0, end)
        await pause_s(15)

        problems = (await west.node.read("/status"))["problems"]
        (problem,) = (problem for problem in problems if problem["kind"] == "settings_lost")
        assert key in problem["cause"]
        assert problem["severity"] == severity
        assert advice in problem["remedy"]


async def restart(region):
    await region.stop()
    await region.start()
    await pause_s(3)


@pytest.mark.long_except("cut-False")
@pytest.mark.parametrize("is_seen", [True, False])
@pytest.mark.parametrize("loss", ["recreated", "cut"])
async def test_a_restart_does_not_hide_lost_settings(loss, is_seen):
    async with new_world() as world:
        west = world["west"]
        await west.start()
        ((_, end),) = west.cluster.offsets(topics.SETTINGS)
        async with west.client() as dwcp:
            await dwcp.leave("east")
        await restart(west)
        assert not unhealthy(west)
        if not is_seen:
            await west.stop()
        if loss == "cut":
            west.cluster.cut_end(topics.SETTINGS, 0, end)
        else:
            west.cluster.recreate(topics.SETTINGS)
        await pause_s(10)

        for _ in range(2):
            await restart(west)
            assert ("peer/east" in causes(west.node)["settings_lost"]) == is_seen
        with patch("dwcp.node.health.lost_settings.SHOWN_MS", 1_000):
            assert "settings_lost" not in causes(west.node)
        async with west.client() as dwcp:
            await dwcp.leave("east")
        await restart(west)
        assert not unhealthy(west)


@pytest.mark.long
async def test_a_doubt_or_a_bug_in_a_reporter_fails_the_check_and_nothing_else():
    doubt = Problem("state", ProblemKind.NOT_CHECKED, Severity.UNKNOWN, "not read yet")
    async with World(["west"], settings=LEAN) as world:
        await world.start()
        node, reporter = world["west"].node, "dwcp.node.health.arrival.StateArrival.problems"
        with patch(reporter, side_effect=KeyError("secret")):
            await pause_s(5)
            assert await shown_everywhere(node, "task_failing") == 1
            assert "secret" not in str(await node.read("/status"))
        world.crashes.clear()
        await becomes_healthy(world)
        with patch(reporter, return_value=[doubt]):
            await pause_s(5)  # the console keeps its last look for a moment
            assert await shown_everywhere(node, "not_checked") == 1


@pytest.mark.parametrize("section", ["link", "web"])
async def test_an_expired_certificate_counts_until_its_renewal_is_in_use(section, tmp_path):
    issuer = Certificates(tmp_path)
    files = issuer.files("west")
    tls = {"tls": {"ca": files.ca, "cert": files.cert, "key": files.key}}
    async with new_world(["west"], cluster=CLUSTER, **{section: tls}) as world:
        await world.start()
        node = world["west"].node
        await becomes_healthy(world)
        certificate, key = files.cert.read_bytes(), files.key.read_bytes()
        with pytest.MonkeyPatch.context() as monkeypatch:
            expire(monkeypatch)
            issuer.files("west")
        assert unhealthy(*world)[node].keys() == {"certificate_expired"}

        files.cert.write_bytes(certificate)
        assert causes(node).keys() == {"certificate_expired", "certificate_unusable"}
        files.key.write_bytes(key)
        assert causes(node) == {}


async def test_a_node_without_links_is_healthy_only_while_it_reads_its_peers_kafka():
    async with new_world(link={"enabled": False}) as world:
        east, west = world
        west.configure(fallback={"kafka": {"east": {"bootstrap": east.bootstrap}}})
        await west.start()
        await pause_s(NOTICED_S)
        assert "no_route" in unhealthy(west)[west.node]
        await east.start()
        await becomes_healthy(world)
        assert causes(east.node).keys() == {"no_route"}


async def test_a_fallback_is_a_warning_until_its_kafka_has_answered():
    async with new_world() as world:
        east, west = world
        west.configure(fallback={"kafka": {"east": {"bootstrap": east.bootstrap}}})
        await west.start()
        await east.start()
        await becomes_healthy(world)
        assert await shown_everywhere(west.node, "fallback_untried") == 0
        await pause_s(30)
        assert causes(west.node) == {}
