"""A region that the previous release admitted without naming it, before and after the upgrade."""

import pytest

from dwcp.client.http import get_json, post_json
from tests.harness.asking import shown, until_document
from tests.harness.regions import Regions, running
from tests.harness.releases import CURRENT, PREVIOUS, cached_release
from tests.harness.simulated.nodes.world import LEAN
from tests.harness.upgrade.released_node import ReleasedNode


async def restart(region, release):
    await region.stop_node()
    region.nodes[0].release = release
    await region.start_node()


async def problem(region, kind):
    def rows(status):
        return [row for row in status["problems"] if row["kind"] == kind]

    return rows(await shown(region.url, "/status", rows))[0]


class UnnamingNode(ReleasedNode):
    """The file of east names no peer."""

    async def start(self, config):
        await super().start(config | {"peers": {}} if config["region"] == "east" else config)


@pytest.mark.long("simulation/test_members.py, without an earlier release")
async def test_both_sides_report_the_cut_link_and_a_join_loses_nothing(tmp_path, broker_pool):
    regions = Regions(
        tmp_path, node_class=UnnamingNode, make_broker=broker_pool.lend, node_config=LEAN
    )
    east, west = regions.regions.values()
    east.nodes[0].release = west.nodes[0].release = cached_release(PREVIOUS)
    with running(regions):
        await post_json(west.url, "/state", {"entity": "vm", "add": {"/n": 1}})
        await until_document(east, "vm", {"n": 1})
        await problem(east, "region_unlisted")

        await restart(east, CURRENT)
        assert (await get_json(east.url, "/status"))["health"] == "degraded"
        remedy = (await problem(east, "region_cut_off"))["remedy"]
        assert "`dwcp federation join west HOST:PORT`" in remedy
        refusal = (await problem(west, "link_refused"))["cause"]
        assert "`dwcp federation join west HOST:PORT` there" in refusal
        await post_json(west.url, "/state", {"entity": "vm", "add": {"/n": 1}})

        join = {"region": "west", "addresses": east.peers["west"]}
        await post_json(east.url, "/federation/join", join)
        await until_document(east, "vm", {"n": 2})
        await shown(east.url, "/status", lambda status: status["health"] == "ok")
