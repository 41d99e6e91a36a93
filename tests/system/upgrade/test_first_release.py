"""Programs, configuration files and Kafka clusters of the first release work unchanged."""

import asyncio
import json
import subprocess

import fastavro
import pytest
from click.testing import CliRunner

from connectors.log import TopicSpec
from dwcp.cli import main
from dwcp.config.region import flat_settings, parse_config
from dwcp.deprecated.config import translate_config
from dwcp.deprecated.topics import upgrade_topics
from schemas.errors import ConfigError, LogError
from streams.topics import BASELINES, TopicSettings, topic_specs
from streams.web.deprecated import deprecated_metrics
from tests.harness.clusters import InMemory
from tests.harness.regions import Regions, running
from tests.harness.releases import CURRENT, FIRST, cached_release
from tests.harness.servers import call
from tests.harness.stock import StockKafka
from tests.harness.upgrade.released_node import ReleasedNode, request, until_shown

OLD_SECTIONS = {
    "group": {"exactly_once": False},
    "hde": {"typed": False, "dictionary_size": 65_536, "rate_mbit_s": 10},
    "baselines": {"preset": "production", "interval_s": None, "documents_kib": 2_048},
}


def run_alias(*arguments):
    result = CliRunner().invoke(main, [*map(str, arguments), "--json"])
    assert result.exit_code == 0, result.output
    assert "deprecated" in result.stderr
    return json.loads(result.stdout)


@pytest.mark.parametrize(
    ("sections", "key", "expected"),
    [
        (OLD_SECTIONS, "hde.bandwidth_threshold", 1),
        (OLD_SECTIONS, "baselines.size_kib", 64),
        (OLD_SECTIONS, "baselines.interval_s", 180),
        ({"hde": {"dictionary_size": 0}}, "baselines.size_kib", 100),
        ({"baselines": {"documents_kib": 8_192}}, "baselines.size_kib", 1_024),
        ({"baselines": {"interval_s": None}}, "baselines.interval_s", 300),
        ({"baselines": {"preset": "production", "interval_s": 0}}, "baselines.interval_s", 0),
        ({"group": {"session_timeout_s": 3}}, "group.session_timeout_s", 6),
    ],
)
def test_old_settings_become_current_ones_with_a_warning(sections, key, expected):
    content = {"region": "east", **sections}

    assert flat_settings(parse_config(content))[key] == expected
    assert translate_config(content)[1]


def test_an_old_key_with_an_invalid_value_is_refused():
    with pytest.raises(ConfigError, match=r"baselines\.preset"):
        parse_config({"region": "east", "baselines": {"preset": "fastest"}})


def test_hde_stream_writes_what_hde_bench_reads(tmp_path):
    path = tmp_path / "vm.jsonl"

    written = run_alias("hde", "stream", "synthetic-vm", "--out", path, "--events", 30)
    report = run_alias("hde", "bench", "--input", path, "--batch", 2, "--batch", "512 KiB")

    assert written["events"] == report["events"] == 30
    assert {row["batch"] for row in report["rows"]} == {2, "512 KiB"}


def test_hde_bench_reads_an_avro_container(tmp_path):
    path = tmp_path / "orders.avro"
    schema = {"type": "record", "name": "Order", "fields": [{"name": "id", "type": "long"}]}
    with path.open("wb") as file:
        fastavro.writer(file, schema, [{"id": number} for number in range(7)])

    assert run_alias("hde", "bench", "--input", path, "--key", "id")["events"] == 7


def test_link_bench_lists_its_scenarios():
    assert "loopback" in run_alias("link", "bench", "--list")["scenarios"]


def test_old_counters_add_up_the_nodes_of_a_peer():
    counts = {"units": 5, "raw_bytes": 900, "encoded_bytes": 90, "cpu_s": 0.5}
    flow = {"key_units": 1, "baseline_units": 1, "encodings": {"raw": counts, "window": counts}}
    link = {"peer": "west", "flows": {"dwcp.state": flow}}

    families = deprecated_metrics({"links_out": [link, link], "links_in": []})

    samples = [sample for family in families for sample in family.samples]
    values = {(sample.name, sample.labels.get("level")): sample.value for sample in samples}
    assert values["dwcp_hde_delta_units_total", None] == 8
    assert values["dwcp_hde_level_raw_bytes_total", "H4"] == 1_800


@pytest.mark.parametrize(("may_alter", "policy"), [(True, "compact,delete"), (False, "compact")])
async def test_the_old_baselines_topic_is_altered_or_accepted(may_alter, policy, monkeypatch):
    async def refuse(*_):
        raise LogError("not authorized")

    log = InMemory().log
    settings = {"cleanup.policy": "compact", "segment.ms": "1234"}
    await log.create_topics([TopicSpec(BASELINES, 1, settings=settings)])
    if not may_alter:
        monkeypatch.setattr(log, "set_topic_settings", refuse)

    await log.create_topics(await upgrade_topics(log, topic_specs(TopicSettings())))

    (topic,) = await log.describe_topics([BASELINES])
    assert (topic.settings["cleanup.policy"], topic.settings["segment.ms"]) == (policy, "1234")


class FirstNode(ReleasedNode):
    command = "region"

    async def start(self, config):
        unknown = ("state", "move", "web")
        await super().start({key: value for key, value in config.items() if key not in unknown})


@pytest.fixture(scope="module")
def upgraded(tmp_path_factory):
    """Two regions that have run the first release, and now run this one."""
    folder = tmp_path_factory.mktemp("upgraded")
    cluster = Regions(folder, node_class=FirstNode, node_config=OLD_SECTIONS)
    for region in cluster.regions.values():
        region.nodes[0].release = cached_release(FIRST)

    async def upgrade(east, west):
        for region, peer in ((east, west), (west, east)):
            change = {"entity": f"vm-{region.name}", "type": "vm", "document": {"power": "on"}}
            await request(region, "/state", change)
            await until_shown(peer, f"/state/vm-{region.name}", "power")
        StockKafka(west.broker.bootstrap).write("dwcp.state", [b"not Avro"])
        await request(east, "/baselines", {})
        await request(east, "/state", {"entity": "vm-west", "type": "vm", "document": None})
        await until_shown(west, "/state/vm-west", "error")
        await asyncio.gather(east.stop_node(), west.stop_node())
        east.nodes[0].release = west.nodes[0].release = CURRENT
        await asyncio.gather(east.start_node(), west.start_node())

    with running(cluster):
        call(upgrade(*cluster.regions.values()))
        yield cluster.regions.values()


async def test_regions_upgrade_with_the_same_command_files_and_kafka(upgraded):
    from connectors.kafka import KafkaLog  # noqa: PLC0415 - the import is under test
    from connectors.producer import StateProducer  # noqa: PLC0415

    east, _ = upgraded
    async with KafkaLog({"bootstrap_servers": east.broker.bootstrap}) as log:
        async with StateProducer(log, region="east", name="old", partition_count=4) as states:
            await states.patch("vm-east", {"/cores": 2})
        (baselines,) = await log.describe_topics([BASELINES])
    for region in upgraded:
        await until_shown(region, "/state/vm-east", "cores")
        lines = (await request(region, "/state")).splitlines()
        assert [json.loads(line)["document"] for line in lines] == [{"power": "on", "cores": 2}]
    assert baselines.settings["cleanup.policy"] == "compact,delete"
    assert json.loads(await request(east, "/")) == {"status": "OK"}
    assert "hde.typed is deprecated" in (east.nodes[0].folder / "node.log").read_text()
    bench = ("hde", "bench", "--topic", "dwcp.state", "--bootstrap", east.broker.bootstrap)
    report = await asyncio.to_thread(subprocess.check_output, CURRENT.command(*bench, "--json"))
    assert json.loads(report)["events"] == 3
