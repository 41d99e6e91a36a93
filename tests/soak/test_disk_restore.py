"""A region's broker is restored from a copy of its disk, and takes writes before its node runs."""

import json
import re
import shlex
import shutil

from connectors.embedded.settings import DATA_NAME
from streams.topics import STATE
from tests.harness.cli import dwcp
from tests.harness.faust_workers import documents, http
from tests.harness.markdown import fenced
from tests.harness.polling import eventually
from tests.harness.regions import running_regions
from tests.harness.repository import ROOT
from tests.harness.servers import call
from tests.harness.stock import StockKafka

ADD = b'{"entity": "vm", "add": {"/n": 1}}'
_, PAGE = (ROOT / "docs/recovery/state.md").read_text().split("## A region was restored")


def documented_steps(restored, peer):
    """Return the arguments of each of the page's commands, for these two regions."""
    text = PAGE.replace("kafka.us:9092", restored.broker.bootstrap)
    text = text.replace("kafka.eu:9092", peer.broker.bootstrap)
    text = text.replace("us-east", restored.name).replace("--region eu-west", f"--url {peer.url}")
    blocks = re.split(r"\n(?=\s*dwcp )", "\n".join(fenced(text, "sh")))
    return [shlex.split(block)[1:] for block in blocks if block.strip()]


def test_it_is_stopped_and_both_histories_are_saved(tmp_path):
    with running_regions(tmp_path, partition_count=1) as regions:
        east, west = regions.regions.values()
        data, backup = east.broker.data_dir / DATA_NAME, tmp_path / "backup"

        def add(count):
            StockKafka(east.broker.bootstrap).write(STATE, [ADD] * count, 0)

        def until_total(total):
            eventually(lambda: documents(west) == {"vm": {"n": total}}, f"{total} in west")

        add(5)
        until_total(5)
        call(east.stop_node())
        call(east.broker.stop())
        shutil.copytree(data, backup)
        call(east.broker.start())
        call(east.start_nodes())
        add(30)
        until_total(35)
        call(east.stop_node())
        call(east.broker.stop())
        shutil.rmtree(data)
        backup.rename(data)
        call(east.broker.start())
        add(200)
        call(east.start_nodes())

        for region in (east, west):
            url = f"{region.url}/status"
            eventually(
                lambda url=url: "topics salvage" in str(json.loads(http(url))["modules"]), url
            )
        assert call(dwcp("state", "verify", "--url", west.url))[0] == 1
        until_total(35)

        compare, leave, evict, salvage = documented_steps(east, west)
        comparison = " ".join(call(dwcp(*compare))[1].split())
        assert " ".join(fenced(PAGE, "text")[1].split()).removesuffix("...") in comparison
        assert call(dwcp(*leave))[0] == 0
        assert call(dwcp(*evict))[0] == 0
        eventually(lambda: call(dwcp(*salvage))[0] == 0, "the salvage")
        again = json.loads(call(dwcp(*salvage, "--json"))[1])
        assert again["partitions"][0]["saved"] == 0
        until_total(235)
