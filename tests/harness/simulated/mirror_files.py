"""Processes that run MirrorMaker's files between clusters, in virtual time."""

import itertools
import tempfile
from pathlib import Path

from dwcp.config.region import parse_config
from dwcp.mirrormaker.translation import translate
from tests.harness.waiting import pause_s

IDENTITY = "replication.policy.class = org.apache.kafka.connect.mirror.IdentityReplicationPolicy\n"
SETTLED_S = 30


def file_config(lines="", aliases=("A", "B")):
    return parse_config(_translated(lines, aliases))


def _translated(lines, aliases):
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "mm2.properties")
        path.write_text(
            "clusters = {0}, {1}\n{0}->{1}.enabled = true\n{0}.bootstrap.servers = s:1\n"
            "{1}.bootstrap.servers = t:1\nemit.heartbeats.enabled = false\n"
            "emit.checkpoints.enabled = false\n".format(*aliases)
            + lines
        )
        (content,) = translate(path).configs.values()
    return content


class Processes:
    """Starts and stops what `dwcp mirror run` runs; a process is named by its `Mirror`."""

    def __init__(self, regions):
        self._regions = regions
        self._numbers = itertools.count()
        self.joined = regions.joined

    def start(self, source, target, lines="", aliases=("A", "B")):
        """Run a file with the flow from `source` to `target`; later `lines` override the rest."""
        world = self._regions.world
        brokers = f"{aliases[0]}.bootstrap.servers = {world.address_of(source)}\n"
        content = _translated(brokers + lines, aliases)
        (flow,) = content["mirror"]["sources"].values()
        world.listeners[flow["bootstrap"]] = world.listener_of(source)
        name = content["region"]
        region = world.regions.get(name) or world.add_region(name, cluster=target)
        assert region.cluster is target, "another cluster has that alias"
        content["kafka"]["bootstrap"] = region.bootstrap
        node = region.launch(**content, node=f"node-{next(self._numbers)}")
        return node.mirror

    async def stop(self, *mirrors):
        """Stop these processes, or all."""
        if not mirrors:
            await self._regions.stop()
        for mirror in mirrors:
            await self._regions.stop(mirror)

    async def shown(self, mirror):
        """Return the rows of `GET /mirror`, by topic."""
        status = await self._regions.ask(mirror, "/mirror")
        return {row["topic"]: row for row in status["topics"]}

    async def rows(self, mirror):
        await pause_s(SETTLED_S)
        return await self.shown(mirror)

    async def states(self, mirror):
        rows = await self.rows(mirror)
        return {topic: row["cause"] or row["state"] for topic, row in rows.items()}
