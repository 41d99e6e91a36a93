"""Nodes in memory that serve HTTP on real sockets."""

from tests.harness.web_node import node, nodes

__all__ = ["node", "nodes"]
