"""One table of members decides whom a node dials and admits."""

import json

import pytest

from schemas.errors import LinkClosedError
from streams import topics
from tests.harness.simulated.topology import converged, federate, simulated

MEMBERS_ONLY = {"members_only": True}


async def restart(region, **sections):
    await region.stop()
    region.configure(**sections)
    await region.start()


def warnings(region, kind):
    problems = [row for row in region.node.status()["problems"] if row["kind"] == kind]
    assert {row["severity"] for row in problems} <= {"warning"}
    return " ".join(f"{row['cause']}: {row['remedy']}" for row in problems)


def link(region, peer):
    return next(sender.status for sender in region.node.senders if sender.status.peer == peer)


def stored(region, peer):
    key = f"peer/{peer}".encode()
    values = [record.value for record in region.records(topics.SETTINGS) if record.key == key]
    return json.loads(values[-1])


@pytest.mark.long
@simulated
async def test_a_removed_region_is_refused_until_it_joins_and_a_join_outlives_a_restart():
    world = await converged(["ab"])
    a, b = world
    a.peers.clear()
    a.reads_kafka_of = ("b",)
    await restart(a, link=MEMBERS_ONLY)
    late = await world.write("b", 4)
    await world.sleep(6)

    assert not late & a.entities()
    assert link(b, "a").state == "refused"
    assert "dwcp federation join" in link(b, "a").error

    await a.change_peer("join", "b", addresses=b.link_addresses)
    await world.until(lambda: link(b, "a").state == "up", 10, "link")
    await restart(a)
    await world.write_everywhere()
    await world.converge()
    assert "PeerRefused" not in a.node.status()["refused_connections"]


@simulated
async def test_an_unlisted_region_is_named_wherever_its_changes_arrive_and_can_be_left():
    world = await federate(["ab", "bc"])
    a, b, c = world
    a.configure(link=MEMBERS_ONLY)
    b.peers.remove("c")
    c.peers.append("a")
    await world.start()
    written = await world.write("c", 4)
    await world.until(lambda: written <= a.entities(), 15, "gossip")
    await world.sleep(2)

    assert "`link: {members_only: true}`" in warnings(b, "region_unlisted")
    assert '`peers: {"c": "HOST:PORT"}`' in warnings(b, "region_unlisted")
    assert "no region lists c" in warnings(a, "region_unlisted")

    await b.change_peer("leave", "c")
    await world.sleep(1)
    late = await world.write("c", 4)
    await world.sleep(3)
    assert not late & (a.entities() | b.entities())
    assert warnings(a, "region_unlisted") == warnings(b, "region_unlisted") == ""


@pytest.mark.long
@simulated
async def test_a_region_takes_part_until_its_last_neighbour_removes_it():
    world = await federate(["ab", "bc"])
    world.settings["link"] = MEMBERS_ONLY
    a, b, c = world
    c.peers.append("a")
    await world.start()
    await world.write_everywhere()
    await world.converge(15)
    await world.sleep(2)
    assert "remove it in b as well" in warnings(a, "region_unlisted")

    c.peers.remove("a")
    await restart(c)
    await world.write_everywhere()
    await world.converge()
    assert warnings(a, "region_unlisted") == "", "a chain is no mistake"

    await a.stop()
    last = await world.write("c", 4)
    await world.converge()
    b.peers.remove("c")
    await restart(b)
    late = await world.write("c", 4)
    await a.start()
    await world.sleep(6)
    assert last <= a.entities() == b.entities() == world.written - late


@pytest.mark.long
@simulated
async def test_commands_end_no_session_of_another_region():
    world = await converged(["ab", "bc"])
    a, b, c = world
    before = link(a, "b").sessions, link(b, "a").sessions

    await b.change_peer("leave", "c")
    await world.until(lambda: link(c, "b").state == "refused", 5, "refusal")
    await b.change_peer("join", "c", addresses=[])
    await world.write_everywhere()
    await world.converge(15)
    from_c = link(c, "b").sessions
    await b.change_peer("join", "c", addresses=[f"{c.subnet}.9:7400"])
    await world.sleep(2)
    assert link(c, "b").sessions == from_c

    status, answer = await b.node.post("/federation/evict", {"region": "c", "if_silent": True})
    assert (status, "still answers" in str(answer)) == (400, True)
    await c.stop()
    await world.sleep(2)
    await b.change_peer("evict", "c", if_silent=True)
    await world.sleep(2)
    assert (link(a, "b").sessions, link(b, "a").sessions) == before


@simulated
async def test_the_file_counts_unless_a_command_gave_an_address():
    world = await federate(["ab"])
    a, b = world
    wrong = [f"{b.subnet}.9:7400"]
    a.configure(peers={"b": wrong})
    await world.start()
    await a.settled()

    async def leave_and_join():
        await a.change_peer("leave", "b")
        await world.sleep(1)
        _, answer = await a.node.post("/federation/join", {"region": "b", "addresses": []})
        await world.sleep(1)
        return answer["addresses"]

    assert await leave_and_join() == wrong
    assert stored(a, "b") == {"addresses": [], "state": "linked"}

    await restart(a, peers={"b": b.link_addresses})
    await world.write_everywhere()
    await world.converge()

    await a.change_peer("join", "b", addresses=wrong)
    await world.sleep(1)
    assert await leave_and_join() == wrong
    assert wrong[0] in warnings(a, "address_overridden")
    (row,) = (await a.node.read("/federation"))["peers"]
    assert (row["stored_addresses"], row["file_addresses"]) == (wrong, b.link_addresses)

    await a.change_peer("join", "b", addresses=[], from_file=True)
    await world.write_everywhere()
    await world.converge()
    assert warnings(a, "address_overridden") == ""


@pytest.mark.long
@simulated
async def test_a_mesh_is_healthy_at_each_step_of_a_removal_and_says_what_is_left():
    world = await federate(["ab", "ac", "bc"], partition_count=1)
    world.settings["link"] = MEMBERS_ONLY
    a, b, _ = world
    await world.start()
    await world.write_everywhere()
    await world.converge()

    a.peers.remove("c")
    await restart(a)
    await world.write_everywhere()
    await world.converge()
    await world.sleep(12)
    assert a.node.status()["health"] == b.node.status()["health"] == "ok"
    assert "remove it in b as well" in warnings(a, "region_unlisted")

    b.peers.remove("c")
    await restart(b)
    late = await world.write("c", 4)
    await world.sleep(45)
    assert not late & (a.entities() | b.entities())
    assert a.node.status()["problems"] == b.node.status()["problems"] == []


@pytest.mark.long_except("leave")
@pytest.mark.parametrize("command", ["leave", "evict"])
@simulated
async def test_no_tunnel_through_a_neighbour_outlasts_a_removal(command):
    async def echo(tunnel):
        while True:
            tunnel.send(await tunnel.receive())

    async def ping(tunnel):
        tunnel.send(b"ping")
        return await tunnel.receive()

    world = await converged(["ab", "bc"])
    a, b, c = (region.node.membership.tunnels for region in world)
    a.services["echo"] = c.services["echo"] = echo
    earlier, unconcerned = [c.open("a", "echo"), a.open("c", "echo")], b.open("a", "echo")
    assert [await ping(tunnel) for tunnel in earlier] == [b"ping"] * 2

    await world["a"].change_peer(command, "c")
    await world.sleep(1)

    for tunnel in (*earlier, c.open("a", "echo")):
        with pytest.raises(LinkClosedError, match="a has left or evicted c"):
            await ping(tunnel)
    assert await ping(unconcerned) == b"ping"
