"""Every call of the federation in Python, over HTTP and on the command line, good and bad cases.

    PYTHONPATH=clients/python .venv/bin/python examples/02_federation.py

Starts three regions on this machine, each with a Kafka and a node, and prints each answer. It ends
with an error where an answer is not what this file says.
"""

import asyncio
import json
import sys
import tempfile
from collections.abc import Awaitable
from pathlib import Path
from typing import Any

import aiohttp
from dwcp_client import Client, DwcpError

from dwcp.demo.cluster import ClusterSettings, DemoCluster


class RefusedError(Exception):
    """A node or a command has answered with an error."""


def checked(answer: dict[str, Any]) -> dict[str, Any]:
    """Return an answer, unless it is an error."""
    if "error" in answer:
        raise RefusedError(answer["error"]["message"])
    return answer


async def get_json(url: str, path: str) -> dict[str, Any]:
    """Read over plain HTTP."""
    async with aiohttp.request("GET", url + path) as response:
        return checked(await response.json())


async def post_json(url: str, path: str, body: dict[str, Any]) -> dict[str, Any]:
    """Write over plain HTTP."""
    async with aiohttp.request("POST", url + path, json=body) as response:
        return checked(await response.json())


async def cli(*words: str) -> Any:
    """Run a command, and return its JSON."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "dwcp", *words, "--json"),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.DEVNULL,
    )
    written, _ = await process.communicate()
    return checked(json.loads(written.splitlines()[-1]))


async def show(call: str, *ways: Awaitable[Any], fails: str = "") -> list[Any]:
    """Make a call in Python, over HTTP and by command, one after the other; print the answers."""
    answers = []
    for way, answer in zip(("Python", "HTTP", "CLI"), ways, strict=True):
        try:
            answers.append(await answer)
            text, is_expected = str(answers[-1]), not fails
        except (DwcpError, RefusedError) as error:
            text, is_expected = f"refused: {error}", bool(fails) and fails in str(error)
        print(f"{call:28} {way:7} {text[:150]}")
        assert is_expected, f"{call}: {text}"
    return answers


async def calls(cluster: DemoCluster, east: Client) -> None:
    """Make all calls at the region `east`."""
    urls, url = cluster.urls, cluster.urls["east"]
    at = ("--url", url)

    async def sync(call: str, query: str, *to: str, fails: str = "") -> None:
        regions = [part for region in to for part in ("--to", region)]
        await show(
            call,
            east.sync("vm-17", to, wait_s=3 if fails else 50),
            get_json(url, f"/federation/sync/vm-17?{query}&wait_s={3 if fails else 50}"),
            cli("federation", "sync", "vm-17", *regions, "--wait-s", "3" if fails else "50", *at),
            fails=fails,
        )

    await show(
        "who is there",
        east.peers(),
        get_json(url, "/federation"),
        cli("federation", "list", *at),
    )
    await show(
        "join, address wrong",
        east.join("mars", ["nowhere"]),
        post_json(url, "/federation/join", {"region": "mars", "addresses": ["nowhere"]}),
        cli("federation", "join", "mars", "nowhere", *at),
        fails="write host:port",
    )
    await east.put("vm-17", {"power": "on"}, type="vm")
    await sync("synchronise", "regions=west,south", "west", "south")
    await sync("synchronise, region unknown", "regions=mars", "mars", fails="linked regions are")
    await show(
        "refresh a baseline",
        east.refresh_baseline(),
        post_json(url, "/baselines", {}),
        cli("hde", "baseline", *at),
    )
    rule = {"from": "west", "topic": "dwcp.log", "priority": "control"}
    await show(
        "replicate consensus logs",
        east.copy("dwcp.log", "west", priority="control"),
        post_json(url, "/mirror", rule),
        cli("mirror", "add", "dwcp.log", "--from", "west", "--to", "east", *at),
    )
    cluster.cut("south")
    await east.put("vm-17", {"power": "off"}, type="vm")
    await sync("synchronise, region cut off", "regions=south", "south", fails="not there after")
    await show(
        "partition: take it out",
        east.leave("south"),
        post_json(url, "/federation/leave", {"region": "south"}),
        cli("federation", "leave", "south", *at),
    )
    cluster.heal("south")
    await show(
        "partition: recover",
        east.join("south", []),
        post_json(url, "/federation/join", {"region": "south", "addresses": []}),
        cli("federation", "join", "south", *at),
    )
    await sync("synchronise again", "regions=south", "south")
    await show(
        "metrics",
        east.metrics(),
        get_json(url, "/federation/metrics"),
        cli("federation", "metrics", *at),
    )
    await resources(urls, east)


async def resources(urls: dict[str, str], east: Client) -> None:
    """The region `east` asks, two others offer, and one of them grants."""
    url, west = urls["east"], urls["west"]
    offer = {"region": "west", "kind": "cpu", "amount": 64}
    async with Client(west) as client:
        await show(
            "offer resources",
            client.offer("cpu", 64),
            post_json(west, "/state", {"entity": "offers/west/cpu", "document": offer}),
            cli("federation", "offer", "cpu", "64", "--url", west),
        )
    need = {"region": "east", "kind": "cpu", "amount": 8}
    name, _, asked = await show(
        "request resources",
        east.request("cpu", 8),
        post_json(url, "/state", {"entity": "requests/mine", "document": need}),
        cli("federation", "request", "cpu", "8", "--url", url),
    )
    at = ("--url", url)
    await show(
        "grant a request",
        east.grant(name, "west"),
        post_json(url, "/federation/grant", {"id": "mine", "region": "west"}),
        cli("federation", "grant", asked["id"], "--region", "west", *at),
    )
    late = await show(
        "grant it, too late",
        east.grant(name, "south"),
        post_json(url, "/federation/grant", {"id": "mine", "region": "south"}),
        cli("federation", "grant", asked["id"], "--region", "south", *at),
    )
    assert [late[0], late[1]["granted_by"], late[2]["granted_by"]] == ["west"] * 3
    await show(
        "grant what nobody asked for",
        east.grant("nothing", "west"),
        post_json(url, "/federation/grant", {"id": "nothing", "region": "west"}),
        cli("federation", "grant", "nothing", "--region", "west", *at),
        fails="there is no entity",
    )


async def main() -> None:
    """Start three regions, make all calls, and stop them."""
    with tempfile.TemporaryDirectory(prefix="dwcp-federation-") as folder:
        names = ("east", "west", "south")
        cluster = DemoCluster(ClusterSettings(names, Path(folder)))
        try:
            await cluster.start()
            async with Client(cluster.urls["east"], timeout_s=90) as east:
                await calls(cluster, east)
        finally:
            await cluster.stop()


if __name__ == "__main__":
    asyncio.run(main())
