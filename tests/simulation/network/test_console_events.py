"""Takeovers, moves and short breaks of a link are in the timeline once, whichever node is asked."""

from tests.harness.simulated.nodes.seams import Timers
from tests.harness.simulated.nodes.world import OFF
from tests.harness.waiting import pause_s, until
from tests.harness.web_node import ON, web_world


async def events_about(node, word):
    events = (await node.read("/events?limit=1000"))["events"]
    return [event for event in reversed(events) if word in event["title"]]


async def test_each_event_comes_once_and_a_restart_adds_none(tmp_path):
    async with web_world(["east", "west"], Timers.ALL & ~Timers.CONSOLE) as world:
        east, west = world
        east.node_count = 2
        for region in world:
            (tmp_path / region.name).mkdir()
            move = {"folder": tmp_path / region.name}
            region.configure(mirror=ON, move=move, state={"partition_count": 2})
        east.configure(web={"regions": {"west": west.urls[0]}})
        await world.start()
        hypervisor = east.launch(state=OFF, mirror=OFF)
        await east.settled()
        await pause_s(3)
        append = {"entries": [{"term": 1, "index": 1}], "failover": True, "wait": "all"}
        assert (await east.node.post("/logs/raft", append))[0] == 200
        assert (await west.node.post("/logs/raft/promote", {}))[0] == 200
        (tmp_path / "east" / "web.img").write_bytes(b"image")
        for order in ({"dry_run": True}, {}, {"path": "missing.img"}):
            await hypervisor.post("/moves", {"path": "web.img", "to": "west"} | order)
            await pause_s(2)
        assert await events_about(east.node, "interrupted") == []

        for ends in list(world.network.connections):
            if west.link_addresses[0] in ("{}:{}".format(*end.region) for end in ends):
                world.network.break_connection(ends)
        await pause_s(3)

        for node in east.nodes:
            (takeover,) = await events_about(node, "Took over")
            (cut,) = await events_about(node, "interrupted")
            (finished,) = await events_about(node, "finished")
            (failed,) = await events_about(node, "failed")
            assert takeover["region"] == "west"
            assert takeover["text"] == "It continues epoch 1 of east after entry 1."
            assert (cut["origin"], cut["target"]) == ("east", "west")
            assert finished["title"] == "The move of web.img to west finished"
            assert "on east-2: " in failed["text"]

        await west.stop()
        node = await east.restart()
        await until(lambda: events_about(node, "Took over"), 60, "the log to be read")
        assert await events_about(node, "Took over") == [takeover]
