"""Which partition an entity belongs to: Java's default partitioner.

The Java client, aiokafka and our SDK choose it by default. A change that another producer has put
elsewhere is rerouted by its region.

Source: `org.apache.kafka.common.utils.Utils.murmur2` and `toPositive`.
"""

import functools

from schemas.kernel.selection import kernel


def murmur2(key: bytes) -> int:
    """Hash a key as Kafka's Java client does; 32 bits, unsigned."""
    return kernel.murmur2(bytes(key))  # the compiled one takes no other buffer


def partition_of_key(key: bytes, partition_count: int) -> int:
    """Return the partition that Java's partitioner chooses for a record key."""
    return (murmur2(key) & 0x7FFFFFFF) % partition_count


@functools.lru_cache(maxsize=65_536)  # without the compiled kernel, murmur2 is slow
def partition_of(entity_id: str, partition_count: int) -> int:
    """Return the partition of an entity.

    Example:
        >>> partition_of("vm-17", 4)
        2
    """
    return partition_of_key(entity_id.encode(), partition_count)


def key_space_of(entity_id: str) -> str:
    """Return what an entity's id has before its first `/`; empty if it has none."""
    space, slash, _ = entity_id.partition("/")
    return space if slash else ""


def reaches_into(prefix: str, key_space: str) -> bool:
    """Tell whether an id with a prefix can be in a key-space."""
    return prefix.startswith(f"{key_space}/") or key_space.startswith(prefix)
