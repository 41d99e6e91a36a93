"""Where Java's partitioner puts a key, by aiokafka's murmur2 rather than by ours."""

import functools

from aiokafka.partitioner import murmur2


@functools.lru_cache(maxsize=100_000)
def java_partition(key, partition_count):
    return (murmur2(key) & 0x7FFFFFFF) % partition_count


def check_partitions(records_by_partition, partition_count):
    """Require that each record of a table's output stands where a join looks for it."""
    for partition, records in records_by_partition.items():
        for record in records:
            wanted = java_partition(record.key, partition_count)
            assert partition == wanted, f"{record.key} is in partition {partition}, not {wanted}"
