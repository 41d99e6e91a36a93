"""Kafka in memory, for simulations and tests."""

from connectors.memory.cluster import MemoryCluster
from connectors.memory.log import MemoryGroups, MemoryLog, MemoryWriter

__all__ = ["MemoryCluster", "MemoryGroups", "MemoryLog", "MemoryWriter"]
