"""Nodes on real sockets, with Kafka in memory."""

from tests.harness.web_node import node, nodes

__all__ = ["node", "nodes"]
