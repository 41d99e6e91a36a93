"""Which address a node announces, and which ones a peer dials for it."""

import pytest

from streams.links.addresses import announced_address, own_addresses
from transport.session.nodes import NODES_MAX, NamedNode, node_records, read_nodes


@pytest.mark.parametrize(
    ("listen", "web_url", "announced"),
    [
        ("10.0.0.2:7400", "http://eu.example.com:6066", "10.0.0.2:7400"),
        ("0.0.0.0:7401", "https://eu.example.com", "eu.example.com:7401"),
        ("[::]:7400", "http://[::2]:6066", "[::2]:7400"),
        ("*:7400", "http://[::2]:6066/dwcp", "[::2]:7400"),
        ("*:7400", "https://eu.example.com", "eu.example.com:7400"),
        ("0.0.0.0:7400", "http://:::6066", "0.0.0.0:7400"),
    ],
)
def test_a_node_on_all_interfaces_announces_its_web_host(listen, web_url, announced):
    assert announced_address(listen, web_url) == announced


@pytest.mark.parametrize(
    ("address", "dialled"),
    [
        ("10.0.0.2:7400", ["10.0.0.2:7400"]),
        ("10.0.0.1:7401", ["10.0.0.1:7401", "west.example:7401"]),
        ("127.0.0.1:7401", ["west.example:7401"]),
        ("0.0.0.0:7401", ["west.example:7401"]),
        ("127.1:7400", []),
        ("localhost:7400", []),
        ("[::ffff:127.0.0.1]:7400", []),
        ("[fe80::1]:7400", []),
        ("[fd00::2]:7400", ["[fd00::2]:7400"]),
        ("[::1]:7401", ["west.example:7401"]),
        ("[::]:7401", ["west.example:7401"]),
        ("10.0.0.2:70000", []),
        ("a b:7400", []),
        ("", []),
    ],
)
def test_only_addresses_that_can_mean_the_peers_machine_are_dialled(address, dialled):
    nodes = [NamedNode("1", "first", "10.0.0.1:7400"), NamedNode("2", "second", address)]

    assert own_addresses(nodes[1], nodes, ["west.example:7400"]) == dialled


def test_what_a_peer_names_is_bounded():
    nodes = read_nodes(node_records([NamedNode("1", "n" * 1_000, "h:1")] * 200))

    assert (len(nodes), len(nodes[0].name)) == (NODES_MAX, 300)
