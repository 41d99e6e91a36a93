"""Pacing and shares are shown and changed over HTTP and by command, while links run."""

import asyncio
import json

import pytest
from click.testing import CliRunner

from dwcp.cli.link import link
from tests.harness.web_node import WebNode, web_world
from transport.amst.traffic import Traffic

SHARES = {"state": 64, "catch_up": 32, "bulk": 1}
AS_CONFIGURED = {"pacing_mbit_s": 20.0, "shares": SHARES}


@pytest.fixture
async def node():
    """A node with links to two peers."""
    async with web_world(["ams", "iad", "fra"]) as world:
        node = await world["ams"].launch(link={"pacing_mbit_s": 20}).ready()
        node.links = node.module("links").senders.links
        yield node


async def command(node, *arguments):
    """Run `dwcp link shape`; returns exit code and what it says to machines."""
    line = ["shape", "--url", node.url, "--json", *arguments]
    done = await asyncio.to_thread(CliRunner().invoke, link, line)
    return done.exit_code, json.loads(done.stdout.splitlines()[-1])


async def test_a_link_begins_as_configured(node: WebNode) -> None:
    code, found = await command(node)

    assert code == 0
    assert found == {"shapes": [{"peer": p, **AS_CONFIGURED} for p in ("fra", "iad")]}
    _, found = await command(node, "--peer", "iad")
    assert [one["peer"] for one in found["shapes"]] == ["iad"]


async def test_what_is_named_changes_and_the_rest_stays(node: WebNode) -> None:
    code, found = await command(node, "--peer", "iad", "--share", "bulk=3", "--share", "state=9")

    assert code == 0
    shares = SHARES | {"bulk": 3, "state": 9}
    assert found == {"shapes": [{"peer": "iad", "pacing_mbit_s": 20.0, "shares": shares}]}
    assert node.links["iad"].shape.bytes_per_s == 2.5e6
    assert node.links["iad"].shape.shares[Traffic.BULK] == 3
    assert node.links["fra"].shape.to_json() == AS_CONFIGURED

    await command(node, "--mbit-s", "0")
    assert [one.shape.bytes_per_s for one in node.links.values()] == [None, None]
    assert node.links["iad"].shape.shares[Traffic.BULK] == 3


REFUSED = [
    (b"{", "body"),
    (b"[]", "body"),
    (b'{"peer": "ams"}', "peer = 'ams': name one of the peers: fra, iad"),
    (b'{"peer": ["iad"]}', "peer"),
    (b'{"rate": 1}', "rate = 1: known are peer, pacing_mbit_s, shares"),
    (b'{"pacing_mbit_s": -1}', "pacing_mbit_s = -1"),
    (b'{"pacing_mbit_s": NaN}', "pacing_mbit_s = nan"),
    (b'{"pacing_mbit_s": true}', "pacing_mbit_s = True"),
    (b'{"pacing_mbit_s": "5"}', "pacing_mbit_s = '5'"),
    (b'{"pacing_mbit_s": 1e999}', "pacing_mbit_s = inf"),
    (rb'{"peer": "\ud800"}', "peer = "),
    (rb'{"\ud800": 1}', "body = "),
    (b'{"shares": 1}', "shares = 1"),
    (b'{"shares": {"log": 1}}', "classes are state, catch_up, bulk"),
    (b'{"shares": {"bulk": 0}}', "shares.bulk = 0"),
    (b'{"shares": {"bulk": 1.5}}', "shares.bulk = 1.5"),
]


async def test_what_cannot_be_is_refused_and_nothing_changes(node: WebNode) -> None:
    for body, what in REFUSED:
        async with node.client.post("/links/shape", data=body) as response:
            status, answer = response.status, await response.json()

        assert status == 400
        assert what in answer["error"]["message"]
        assert all(one.shape.to_json() == AS_CONFIGURED for one in node.links.values())


@pytest.mark.parametrize("arguments", [("--share", "bulk"), ("--share", "bulk=much")])
async def test_a_share_that_is_no_number_is_refused(
    node: WebNode, arguments: tuple[str, ...]
) -> None:
    code, found = await command(node, *arguments)

    assert code != 0
    assert "write it as bulk=4" in found["error"]["message"]
