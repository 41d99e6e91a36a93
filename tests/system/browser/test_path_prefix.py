"""The console, the clients and other nodes reach a node under a path prefix of nginx."""

import asyncio
from urllib.parse import quote, urljoin

import aiohttp
import pytest

from connectors.embedded.host import LOOPBACK, free_port
from tests.harness.browser import chromium
from tests.harness.nginx import nginx_with, prefix_location, with_token
from tests.harness.simulated.nodes.world import Timers
from tests.harness.web_node import one_node, put, web_world

TOKENS = {"east": "e" * 32, "west": 'w;,"\\=/' * 4}
BEARER = {"Authorization": f"Bearer {TOKENS['east']}"}


@pytest.fixture
def tokens(monkeypatch):
    """A node without any refuses what a proxy forwards."""
    monkeypatch.setenv("TOKEN", TOKENS["east"])
    return {"write_token": {"env": "TOKEN"}, "write_token_reads": True}


def bare_location(prefix, url):
    return f"location {prefix}/ {{ proxy_pass {url}/; }}"


async def run_script(browser, script):
    return await asyncio.to_thread(browser.driver.execute_script, script)


async def post_entity(browser):
    """Return the status that a page's write gets."""
    return await run_script(
        browser,
        """return import(new URL("console/files/kit.js", location).href)
            .then(({ post }) => post("/state", { entity: "vm", type: "vm", document: {} }))
            .then((answer) => answer.status)""",
    )


async def test_the_console_loads_and_links_only_below_its_prefix(tmp_path, tokens):
    async with one_node("east", rare=Timers.FAUST, web=tokens) as node:
        node.client.headers.update(BEARER)
        await node.write(put("a/b", {"is": "plain"}), put("a//b", {"is": "doubled"}))
        # As proxies do that answer the prefix itself, instead of redirecting it.
        locations = bare_location("/ops/dwcp", node.url) + (
            f"location = /ops/dwcp {{ proxy_pass {node.url}/; }} location / {{ return 404; }}"
        )
        async with nginx_with(tmp_path, with_token(TOKENS["east"]) + locations) as origin:
            base = f"{origin}/ops/dwcp"
            with chromium(base) as browser:
                await asyncio.to_thread(browser.driver.get, f"{base}#/agents")
                await browser.until_text("apply_deltas")
                urls = await run_script(
                    browser,
                    """return [...[...document.links].map((link) => link.href),
                        ...performance.getEntriesByType("resource").map((entry) => entry.name)]""",
                )
                assert [url for url in urls if not url.startswith(f"{base}/")] == []
                assert f"{base}/assignment/" in urls
                assert await run_script(browser, "return [...document.fonts][0].status") == "loaded"
                assert await post_entity(browser) == 200
                await browser.open("state/a%2Fb")
                await browser.until_text(f"--url {base} ")
                assert "plain" in await browser.text()
                await browser.open("state/a%2F%2Fb")
                await browser.until_text("let proxies keep paths unchanged")
                assert browser.errors() == []
            async with aiohttp.request("GET", f"{base}/openapi.json") as answer:
                (server,) = (await answer.json())["servers"]
            assert urljoin(str(answer.url), server["url"]) == f"{base}/"


@pytest.mark.long("the test above, and web/test_web_access.py")
async def test_regions_of_one_host_keep_their_own_logins(tmp_path, monkeypatch):
    """East is at the root, so its cookies also reach west."""
    async with web_world(TOKENS, Timers.FAUST, edges=[]) as world:
        for region in world:
            monkeypatch.setenv(region.name, TOKENS[region.name])
            region.configure(web={"write_token": {"env": region.name}, "write_token_reads": True})
        await world.start()
        east, west = (region.node.url for region in world)
        # Cookies are named by the port in Host, which is then the same for both.
        locations = "proxy_set_header Host $host;" + bare_location("", east)
        async with nginx_with(tmp_path, locations + prefix_location("/west", west)) as origin:
            urls = {"west": f"{origin}/west", "east": origin}
            with chromium(origin) as browser:
                for name, browser.url in urls.items():
                    await browser.open("overview")
                    await browser.fill("#token", TOKENS[name])
                    await browser.click("Continue")
                    await browser.until_text(f"Seen from {name}")
                for name, browser.url in urls.items():
                    await browser.open("overview")
                    await browser.until_text(f"Seen from {name}")
                    assert await post_entity(browser) == 200


@pytest.mark.parametrize("location", [prefix_location, bare_location])
async def test_nodes_ask_each_other_under_a_prefix_and_never_get_another_entity(
    tmp_path, location, tokens
):
    port = free_port()
    origin = f"http://{LOOPBACK}:{port}"
    async with web_world(["east", "west"]) as world:
        east, west = world
        west.node_count = 2
        upstreams = {f"/west-{slot}": url for slot, url in enumerate(west.urls)}
        locations = "".join(location(prefix, url) for prefix, url in upstreams.items())
        async with nginx_with(tmp_path, locations, port):
            east.launch(web=tokens | {"regions": {"west": f"{origin}/west-0/"}})
            for prefix in upstreams:
                west.launch(web=tokens | {"advertise": origin + prefix})
            await world.start()
            world.http.headers.update(BEARER)
            east.node.client.headers.update(BEARER)
            pairs = ((f"{number}/b", f"{number}//b") for number in range(99))
            names = next(pair for pair in pairs if len({*map(west.partition_of, pair)}) == 1)
            changes = [put(name, {"id": name}) for name in names]
            async with world.http.post(
                f"{origin}/west-0/state", json={"changes": changes}
            ) as answer:
                token = (await answer.json())["token"]
            forwarding = west.urls[west.other(west.partition_of(names[0])).slot]

            for name in names:
                path = f"/state/{quote(name, safe='')}?token={quote(token)}"
                async with world.http.get(forwarding + path) as answer:
                    from_sibling = await answer.json()
                from_region = (await east.node.get(f"/answers{path}"))[1]["answers"]["west"] or {}
                is_changed = location is bare_location and "//" in name
                expected = None if is_changed else {"id": name}
                assert [from_sibling.get("document"), from_region.get("document")] == [expected] * 2
