"""DWCP's topics in a Kafka in memory, as a region's first node creates them."""

from dataclasses import replace

from connectors.log import NewRecord
from schemas.amendments import SWITCH
from streams import topics


def create_own_topics(cluster, partition_count, limits=None):
    """`limits` has the largest record of some topics."""
    for spec in topics.topic_specs(topics.TopicSettings(partition_count)):
        limit = {"max.message.bytes": str(limits[spec.name])} if spec.name in (limits or ()) else {}
        cluster.create(replace(spec, settings={**spec.settings, **limit}))
    for partition in range(partition_count):
        cluster.append(topics.STATE, partition, NewRecord(None, SWITCH))
