"""Names arrive unchanged through every client and every node, or are refused by name."""

import pytest
from dwcp_client import Client, DwcpError

from connectors.urls import named_path
from dwcp.client import resources
from dwcp.client.http import NodeAccess, get_json
from tests.harness.client_keys import client_keys
from tests.harness.web_node import put

NAMES = [
    *(".", "..", "...", "a/b", "a/../b", "a/./b", "a//b", "/a/b", "a/b/", "a/..", "%2e%2e"),
    *("a/b\n", "\n", "a\nb", "a\r", "\0", "\x7f", "\u2028", " ", "a+b", "a b", "ä", "{a}"),
    *("a%2Fb", "a%252Fb", "%", "%FF", "a?b", "a?token=x", "a#b", "a;b", "a\\b", "a&b=c"),
]


@pytest.mark.long
async def test_each_id_names_its_own_entity_at_both_nodes(two_nodes):
    for node in two_nodes:
        async with Client(node.url) as client:
            tokens = {name: await client.put(name, {"name": name}) for name in NAMES}
            for name, token in tokens.items():
                assert (await client.get(name, token=token)).document == {"name": name}
                assert (await get_json(node.url, named_path("/state", name)))["entity"] == name
                listed = {one.entity async for one in client.entities(name)}
                assert listed == {other for other in NAMES if other.startswith(name)}
            for name in NAMES:
                assert await client.get(name, token=await client.delete(name)) is None


@pytest.mark.long
@pytest.mark.parametrize("space", ["jobs", "shared", "..", "{a}", "a\n"])
async def test_each_key_names_its_own_value_at_leader_and_follower(nodes, space):
    keys = [f"{space}/{name}" for name in NAMES]
    for node in nodes:
        async with client_keys(node.url) as client:
            for key in keys:
                await client.put(key, [key, node.url])
            await node.write(put("folded", {}))

            assert [(await client.get(key)).value[0] for key in keys] == keys


async def test_locks_whose_names_differ_only_by_dots_are_two(nodes):
    async with (
        client_keys(nodes[1].url) as one,
        client_keys(nodes[1].url) as other,
        one.lock("locks/b"),
        other.lock("locks/a/../b", wait_s=1) as lock,
    ):
        assert lock.key == "locks/a/../b"


@pytest.mark.parametrize("key", ["/a", "..", "a/"])
async def test_a_key_without_a_key_space_is_refused_as_it_was_given(nodes, key):
    async with client_keys(nodes[1].url) as client:
        with pytest.raises(DwcpError, match=f"key = '{key}': write KEY-SPACE/NAME"):
            await client.put(key, 1)


async def test_a_name_that_is_no_unicode_is_refused(node):
    async with client_keys(node.url) as keys, Client(node.url) as client:
        with pytest.raises(DwcpError, match="give valid Unicode"):
            await keys.get("a/\udcff")
        with pytest.raises(DwcpError, match="give valid Unicode"):
            await client.get("\udcff")


async def test_an_account_is_asked_for_by_its_own_name(node, monkeypatch):
    asked = []

    async def note(_url, path, _access):
        asked.append(path)
        return {"offered": 1}

    await node.write(put("offers/eu-west/../gpu", {}))
    monkeypatch.setattr(resources, "get_json", note)
    await resources.accounts(node.url, NodeAccess())

    assert asked == ["/federation/accounts/eu-west/..%2Fgpu"]
