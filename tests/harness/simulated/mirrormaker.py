"""MirrorMaker's topics in west of `Regions`: what it left there, and what its clients read."""

import json

from connectors.log import NewRecord, TopicSpec
from streams.mirror.protocol.mirrormaker_records import read_checkpoint
from tests.harness.simulated.mirror_clusters import COPY

CHECKPOINTS = "east.checkpoints.internal"
OFFSETS = "mm2-offsets.east.internal"


def checkpoints(regions, topic=CHECKPOINTS):
    return dict(filter(None, map(read_checkpoint, regions.west.records(topic))))


def unread(regions, tp=COPY, group="g"):
    return regions.read(regions.west, tp, checkpoints(regions)[group, *tp].downstream)


def left_by_mirrormaker(regions, source, copied, stored, *, offsets_topic=OFFSETS, tp=COPY):
    """`stored` is the next source offset, as MirrorMaker last saved it."""
    regions.produce(regions.east, source, ("t", tp[1]), time_ms=1)
    for topic, count in ((tp[0], len(regions.east.offsets("t"))), (offsets_topic, 1)):
        regions.west.create(TopicSpec(topic, count))
    regions.produce(regions.west, copied, tp, time_ms=1)
    if stored is not None:
        key = ["MirrorSourceConnector", {"cluster": "east", "topic": "t", "partition": tp[1]}]
        parts = (json.dumps(part).encode() for part in (key, {"offset": stored - 1}))
        regions.west.append(offsets_topic, 0, NewRecord(*parts))
