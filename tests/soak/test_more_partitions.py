"""An operator moves two regions to more partitions, and upgrades one with a sample's settings."""

import asyncio
import contextlib
import json
import os
from unittest.mock import patch

import pytest

from dwcp.client.http import get_json, post_json
from dwcp.config.encryption import add_master_key
from dwcp.demo.node import NodeProcess
from tests.harness.asking import until_document
from tests.harness.chart import REGION_VALUES
from tests.harness.cli import dwcp
from tests.harness.growing import LATER_WRITE, RESIDENCY, WRITES, assert_expected
from tests.harness.regions import Regions, running, running_regions
from tests.harness.releases import FOURTH, unpack_release

SAMPLE = REGION_VALUES["config"]["state"]


async def dump(region):
    code, text = await dwcp("state", "dump", "--complete", "--url", region.url)
    assert code == 0
    return text


@pytest.mark.timeout(600)
async def test_regions_move_from_their_dumps(tmp_path):
    add_master_key(tmp_path / "keys.json")

    class Node(NodeProcess):
        async def start(self, config):
            keys = {"keys": str(tmp_path / "keys.json"), "key_spaces": ["secrets"]}
            await super().start(config | ({"encryption": keys} if config["region"] == "eu" else {}))

    def federation(name, state):
        config = {"residency": RESIDENCY, "state": state}
        return running_regions(tmp_path / name, ("eu", "us"), node_class=Node, node_config=config)

    async def restore(name, config_of=None):
        config = (config_of or new).regions[name].nodes[0].config_path
        words = ("--config", config, "--url", new.urls[name], "--json")
        code, text = await dwcp("state", "restore", tmp_path / f"{name}.jsonl", *words)
        return json.loads(text)["error"]["message"] if code else json.loads(text)["written"]

    with federation("old", {"partition_count": 2}) as old:
        await old.wait_for_routes()
        token = ""
        for name, change in WRITES:
            token = (await post_json(old.urls[name], f"/state?token={token}", change))["token"]
        for name, region in old.regions.items():
            (tmp_path / f"{name}.jsonl").write_text(await dump(region))

    with federation("new", SAMPLE) as new:
        assert "give the file of" in await restore("eu", config_of=old)
        assert "ciphertext" in await restore("us")
        assert [await restore(name) for name in ("eu", "us") * 3] == [6, 2, 2, 0, 0, 0]
        await post_json(new.urls["us"], "/state", LATER_WRITE)

        texts = dict(
            zip(new.regions, await asyncio.gather(*map(dump, new.regions.values())), strict=True)
        )
        assert_expected({name: map(json.loads, text.splitlines()) for name, text in texts.items()})
        assert await partition_count(new.regions["eu"]) == SAMPLE["partition_count"] > 4


async def partition_count(region):
    return len((await get_json(region.url, "/status"))["ownership"]["holds"])


async def test_a_region_keeps_its_count_under_a_sample_s_settings(tmp_path):
    state = {}
    cluster = Regions(tmp_path, ("eu",), node_config={"state": state})
    region = cluster.regions["eu"]
    with contextlib.ExitStack() as stack:
        with patch.dict(os.environ, unpack_release(FOURTH, tmp_path).env):
            stack.enter_context(running(cluster))
        await post_json(region.url, "/state", {"entity": "vm", "document": {"n": 1}})
        state |= SAMPLE
        for _ in ("the count is not recorded yet", "it is"):
            await region.stop_node()
            await region.start_node()
            await until_document(region, "vm", {"n": 1})
            assert await partition_count(region) == 4
