"""Processes that run MirrorMaker's files between clusters, in virtual time."""

import itertools
import json
import tempfile
from collections import ChainMap
from dataclasses import replace
from pathlib import Path

from connectors.memory import MemoryLog
from dwcp.config.region import parse_config
from dwcp.mirrormaker.translation import translate
from streams.mirror.mirror import Mirror
from streams.mirror.model.copy_status import joined_rows
from streams.ownership import assignment
from tests.harness.simulated.mirror import SLOTS
from tests.harness.simulated.mirror_regions import direct_source
from tests.harness.waiting import pause_s

IDENTITY = "replication.policy.class = org.apache.kafka.connect.mirror.IdentityReplicationPolicy\n"
SETTLED_S = 30


def file_config(lines="", aliases=("A", "B")):
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "mm2.properties")
        path.write_text(
            "clusters = {0}, {1}\n{0}->{1}.enabled = true\n{0}.bootstrap.servers = s:1\n"
            "{1}.bootstrap.servers = t:1\nemit.heartbeats.enabled = false\n"
            "emit.checkpoints.enabled = false\n".format(*aliases)
            + lines
        )
        (content,) = translate(path).configs.values()
    return parse_config(content)


class Processes:
    """Starts and stops what `dwcp mirror run` runs, and plays their consumer group."""

    def __init__(self, regions):
        self._regions = regions
        self._numbers = itertools.count()

    def start(self, source, target, lines="", aliases=("A", "B")):
        """Run a file with the flow from `source` to `target`; later `lines` override the rest."""
        config = file_config(lines, aliases)
        settings = config.mirror.settings(config.region, ChainMap(config.mirror.sources), SLOTS)
        settings = replace(settings, node=f"node-{next(self._numbers)}", group_id=config.group.id)
        mirror = Mirror(settings, MemoryLog(target), config.mirror.rules(config.region))
        (region,) = config.mirror.sources
        self._regions.run(mirror.run(), mirror)
        self._regions.run(direct_source(mirror, region, source).run(), mirror)
        return mirror

    def rebalance(self, *mirrors, old=()):
        """Assign shares as the group's leader does; those in `old` announce no label."""
        members = {
            f"id-{id(mirror)}": assignment.Member(
                mirror.settings.node,
                "",
                frozenset(),
                assignment.CAPABILITIES,
                assignment.ROLES | (set() if mirror in old else {str(mirror.label)}),
            )
            for mirror in mirrors
        }
        state = assignment.assign_state(members, SLOTS)
        for mirror, (id_, own) in zip(
            mirrors, assignment.assign(members, SLOTS).items(), strict=True
        ):
            decoded = assignment.decode_assignment(
                assignment.encode_owners(members, state, own), state[id_]
            )
            mirror.assign(decoded._replace(colleagues=()) if mirror in old else decoded)

    async def stop(self, *mirrors):
        """Stop these processes, or all."""
        if not mirrors:
            await self._regions.stop()
        for mirror in mirrors:
            await self._regions.stop(mirror)

    async def rows(self, mirror, *others):
        await pause_s(SETTLED_S)
        return shown(mirror, *others)

    async def states(self, *mirrors):
        rows = await self.rows(*mirrors)
        return {topic: row["cause"] or row["state"] for topic, row in rows.items()}


def shown(mirror, *others):
    """Return what `GET /mirror` of one process shows."""
    rows = joined_rows(
        [each.to_json() for each in (mirror, *others)], mirror.status.expected_rows()
    )
    return {row["topic"]: row for row in json.loads(json.dumps(rows))}
