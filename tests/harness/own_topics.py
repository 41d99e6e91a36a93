"""DWCP's topics in a Kafka in memory, as a region's first node creates them."""

from dataclasses import replace

from connectors.log import NewRecord
from schemas.amendments import SWITCH
from streams import topics


def create_own_topics(cluster, partition_count, limits=None, *, is_switched=True):
    """`limits` has the largest record of some topics.

    Without `is_switched` they are those of release 0.8.0: what is appended before an owner has
    recovered follows merge rules 1.
    """
    for spec in topics.topic_specs(topics.TopicSettings(partition_count)):
        limit = {"max.message.bytes": str(limits[spec.name])} if spec.name in (limits or ()) else {}
        cluster.create(replace(spec, settings={**spec.settings, **limit}))
    for partition in range(partition_count if is_switched else 0):
        cluster.append(topics.STATE, partition, NewRecord(None, SWITCH))
