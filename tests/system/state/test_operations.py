"""What operators do with running regions."""

import asyncio
import itertools
import json
import re
import shutil
import zipfile
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode

import aiohttp
import pytest
import yaml
from click.testing import CliRunner

from connectors.embedded.host import free_port
from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord, TopicSpec
from dwcp.cli import main
from dwcp.client.http import NodeAccess, get_json, get_text, post_json
from dwcp.demo.cluster import DemoCluster, DemoRegion
from schemas.errors import NodeError
from tests.harness.asking import eventually
from tests.harness.repository import ROOT

DEPLOY: Final = ROOT / "deploy"
OFF: dict[str, dict[str, Any]] = {
    "state": {"replicated": False},
    "hde": {"enabled": False},
    **{name: {"enabled": False} for name in ("mirror", "consensus", "forecast", "placement")},
}

SECRET: Final = "s3cr3t" * 5
ACCESS: Final = NodeAccess(SECRET)


async def refusal(url: str, path: str) -> str:
    with pytest.raises(NodeError) as caught:
        await get_json(url, path, ACCESS)
    return str(caught.value)


async def is_known(url: str, entity: str) -> bool:
    try:
        return bool(await get_json(url, f"/state/{entity}", ACCESS))
    except NodeError:
        return False


async def run(*command: str) -> Any:
    """Run a command of ours, and return its JSON."""
    result = await asyncio.to_thread(CliRunner().invoke, main, [*command, "--json"])
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout.splitlines()[-1])


async def test_regions_that_hold_the_same_say_so(east: DemoRegion, west: DemoRegion) -> None:
    entity = {"entity": "compared-1", "document": {"n": 1}}
    token = (await post_json(west.url, "/state", entity))["token"]
    await get_json(east.url, f"/state/compared-1?token={token}")

    found = await run("state", "verify", "--url", east.url)

    (row,) = found["peers"]
    assert (row["peer"], row["partitions"], row["not_compared"]) == ("west", [0, 1, 2, 3], [])
    assert (found["is_equal"], row["repaired"], row["findings"]) == (True, 0, [])
    assert 0 < row["bytes"] < 10_000


@pytest.mark.long("unit/test_node_modules.py")
async def test_modules_can_be_off_and_catch_up_when_they_are_on_again(
    east: DemoRegion, west: DemoRegion, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    config, token = east._settings.node_config, {"env": "DWCP_TEST_TOKEN"}
    with monkeypatch.context() as changed:
        changed.setenv("DWCP_TEST_TOKEN", SECRET)
        for section, settings in (
            OFF | {"web": {"read_token": token, "write_token": token}}
        ).items():
            changed.setitem(config, section, settings)
        await east.stop_node()
        await east.start_node()
        change = {"entity": "kept", "type": "vm", "document": {"n": 1}}
        await post_json(east.url, "/state", change, ACCESS)
        await post_json(west.url, "/state", change | {"entity": "given"})

        await eventually(lambda: is_known(east.url, "given"), "what west wrote to be in east")
        off = [await refusal(east.url, path) for path in ("/placements", "/forecasts", "/mirror")]
        assert all("enabled: true" in text for text in off)
        assert "no group" in await refusal(east.url, "/kv/locks/a")
        assert not await is_known(west.url, "kept")
        await check_support(east, west, tmp_path / "case.zip")

    await east.stop_node()
    await east.start_node()
    await eventually(lambda: is_known(west.url, "kept"), "what east had kept to be in west")


async def check_support(east: DemoRegion, west: DemoRegion, path: Path) -> None:
    """One file has what is known of both nodes, but no secret."""
    urls = ("--url", east.url, "--url", west.url)
    found = await run("support", *urls, "--output", str(path), "--token", SECRET)
    assert (await asyncio.to_thread(path.stat)).st_mode & 0o777 == 0o600

    with zipfile.ZipFile(path) as packed:
        texts = {name: packed.read(name).decode() for name in packed.namelist()}
    assert {"machine.json", "1-east-1/status.txt", "2-west-1/config.txt"} <= texts.keys()
    assert found["silent"] == []
    assert "dwcp_link_up" in texts["1-east-1/metrics.txt"]
    assert "DWCP_TEST_TOKEN" in texts["1-east-1/config.txt"]
    assert not [name for name, text in texts.items() if SECRET in text]


async def test_a_write_keeps_its_trace_in_every_region(east: DemoRegion, west: DemoRegion) -> None:
    trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
    headers = {"traceparent": trace}
    body = {"entity": "traced", "type": "vm", "document": {"n": 1}}
    async with aiohttp.ClientSession(headers=headers) as session:
        await session.post(f"{east.url}/state", json=body)

    await eventually(lambda: is_known(west.url, "traced"), "the change to be in west")
    found = await get_json(west.url, "/state/traced?versions=1")
    assert [one["traces"] for one in found["versions"]] == [[trace]]


@pytest.fixture
async def prometheus(cluster: DemoCluster, tmp_path: Path) -> AsyncIterator[str]:
    """Run a Prometheus that scrapes both nodes, with the rules that we ship."""
    program = shutil.which("prometheus")
    if program is None:
        pytest.skip("there is no Prometheus: apt-get install prometheus")
    config = yaml.safe_load((DEPLOY / "prometheus" / "prometheus.yaml").read_text())
    targets = [url.removeprefix("http://") for url in cluster.urls.values()]
    config["global"]["scrape_interval"] = "1s"
    config["rule_files"] = [str(DEPLOY / "prometheus" / "alerts.yaml")]
    config["scrape_configs"][0]["static_configs"] = [{"targets": targets}]
    (tmp_path / "prometheus.yaml").write_text(yaml.safe_dump(config))
    address = f"127.0.0.1:{free_port()}"
    process = await asyncio.create_subprocess_exec(
        program,
        f"--config.file={tmp_path / 'prometheus.yaml'}",
        f"--storage.tsdb.path={tmp_path / 'data'}",
        f"--web.listen-address={address}",
        "--log.level=error",
    )
    try:
        yield f"http://{address}"
    finally:
        process.terminate()
        await process.wait()


async def test_dashboard_and_alerts_find_their_metrics(
    east: DemoRegion, west: DemoRegion, prometheus: str
) -> None:
    await post_json(west.url, "/mirror", {"from": "east", "topic": "dwcp-test-orders"})
    log = KafkaLog({"bootstrap_servers": east.broker.bootstrap})
    await log.create_topics([TopicSpec("dwcp-test-orders", 1)])
    async with log.consumer_groups() as kafka:
        await kafka.commit("dashboard", {("dwcp-test-orders", 0): 0})
    await post_json(west.url, "/mirror/groups", {"group": "dashboard", "home": "east"})
    await log.create_topics([TopicSpec("dwcp-test-table", 1)])
    await post_json(east.url, "/tables", {"topic": "dwcp-test-table"})
    dashboard = json.loads((DEPLOY / "grafana" / "dashboard.json").read_text())
    queries = {t["expr"].replace("$node", ".*") for p in dashboard["panels"] for t in p["targets"]}
    numbers = itertools.count()

    async def is_answered(query: str) -> bool:
        for region in (east, west):  # else a link has nothing to show
            change = {"entity": "busy", "type": "vm", "document": {"n": next(numbers)}}
            await post_json(region.url, "/state", change)
        await log.append("dwcp-test-orders", 0, [NewRecord(None, b"one")])
        try:
            found = await get_json(prometheus, f"/api/v1/query?{urlencode({'query': query})}")
        except NodeError:
            return False  # it is starting
        return bool(found["data"]["result"])

    for query in queries:
        await eventually(partial(is_answered, query), query, refusals=())
    await post_json(east.url, "/tables/remove", {"topic": "dwcp-test-table"})
    await log.close()
    groups = (await get_json(prometheus, "/api/v1/rules"))["data"]["groups"]
    rules = {rule["name"]: rule for group in groups for rule in group["rules"]}
    metrics = await get_text(east.url, "/metrics")

    assert {rule["health"] for rule in rules.values()} <= {"ok", "unknown"}  # unknown: not yet due
    for name, rule in rules.items():
        for metric in re.findall(r"dwcp_\w+", rule["query"]):
            assert f"# TYPE {metric.removesuffix('_total')}" in metrics, f"{name}: {metric}"
