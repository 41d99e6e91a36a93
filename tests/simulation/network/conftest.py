"""Tests of this folder have sockets on the virtual network."""

import inspect

import pytest

from tests.harness.loopback import loopback
from tests.harness.web_node import leader, node, nodes, two_nodes

__all__ = ["leader", "loopback", "node", "nodes", "two_nodes"]


@pytest.fixture(autouse=True)
def _on_loopback(request):
    if inspect.iscoroutinefunction(request.function):
        request.getfixturevalue("loopback")
