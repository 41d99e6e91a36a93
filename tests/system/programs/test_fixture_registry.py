"""The Schema Registries of `dwcp.testing.Regions`, as a service's tests meet them."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from connectors.embedded.broker import KafkaBroker
from connectors.embedded.host import claiming_ports, free_port, local_address
from connectors.embedded.registry import EmbeddedRegistry
from dwcp.demo.node import NodeProcess
from dwcp.demo.registries import with_registry
from dwcp.testing import Region, Regions, containers
from schemas.errors import ConfigError
from tests.harness import stock_avro
from tests.harness.canned_node import CannedNode
from tests.harness.installing import install_wheel
from tests.harness.waiting import is_gone

NOBODY = f"http://{local_address(free_port())}"
SERVICE_TEST = """
import pytest
from stock_avro import merged_document, put

@pytest.fixture(scope="session")
def dwcp_options():
    return {"registry": True, "config": {"state": {"merge_rules": 2}}}

def test_it(dwcp_regions):
    east, west = dwcp_regions.values()
    assert east.registry != west.registry
    put("east", east.bootstrap, east.registry, "vm-1", '{"n":1}')
    assert merged_document(west.bootstrap, west.registry, "vm-1") == '{"n":1}'
"""


def test_each_region_gets_its_own_registry_before_its_node_starts(tmp_path, monkeypatch):
    running, configs = set(), {}

    async def start(registry):
        running.add(registry.url)

    async def stop(registry):
        running.remove(registry.url)

    async def start_node(_, config):
        assert len(running) == 2
        configs[config["region"]] = config

    monkeypatch.setattr(EmbeddedRegistry, "start", start)
    monkeypatch.setattr(EmbeddedRegistry, "stop", stop)
    monkeypatch.setattr(NodeProcess, "start", start_node)
    monkeypatch.setattr(KafkaBroker, "start", AsyncMock(return_value=None))
    monkeypatch.setattr(Regions, "_wait_for_links", AsyncMock())
    options = {"backend": "embedded", "registry": True}
    with (
        CannedNode(200, b"[]") as given,
        given.answering(),
        Regions(tmp_path, ["a", "b", "c"], registry_urls={"b": given.url}, **options) as regions,
    ):
        assert running == {regions["a"].registry, regions["c"].registry}

    assert (running, regions["b"].registry) == (set(), given.url)
    for name, region in regions.items():
        assert configs[name]["state"]["schema_registry"] == {"url": region.registry}
        assert configs[name]["state"]["merged_framing"] == "confluent"


@pytest.mark.long("the test above; state/test_state_registry.py for the registry and the clients")
@pytest.mark.timeout(300)
def test_stock_avro_clients_work_also_beside_containers(tmp_path, broker_pool, monkeypatch):
    monkeypatch.setattr(containers, "choose_backend", lambda _: (containers.CONTAINERS, ""))
    monkeypatch.setattr(containers, "ContainerBroker", broker_pool.lend)

    with Regions(tmp_path, ["east"], registry=True) as regions:
        east = regions["east"]
        pid = regions._cluster.regions["east"].registry.process.pid
        stock_avro.put("east", east.bootstrap, east.registry, "vm-1", '{"n":1}')
        assert stock_avro.merged_document(east.bootstrap, east.registry, "vm-1") == '{"n":1}'

    assert is_gone(pid)


@pytest.mark.long("the first test; state/test_state_registry.py for the registry and the clients")
@pytest.mark.timeout(600)
def test_a_service_gets_a_registry_in_each_region_from_the_wheel(tmp_path):
    python = install_wheel(tmp_path / "venv", "testing", "confluent-kafka[schemaregistry]")
    (project := tmp_path / "service").mkdir()
    shutil.copy(stock_avro.__file__, project)
    (project / "test_service.py").write_text(SERVICE_TEST)
    variables = os.environ | {"PYTHONPATH": "", "DWCP_TEST_BACKEND": "embedded"}

    command = [python, "-m", "pytest", "--basetemp", "regions"]
    subprocess.run(command, cwd=project, env=variables, check=True)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"registry": "http://:secret@localhost"}, "give True.*registry_urls"),
        ({"registry_urls": "http://:secret@localhost"}, "by region"),
        ({"registry_urls": {"eats": "http://localhost"}}, "'eats'.*east, west"),
        ({"registry_urls": {"east": "http://:secret@localhost"}}, "'east'.*username"),
        ({"registry_urls": {"west": NOBODY}}, "'west'.*Start"),
        (
            {
                "registry": True,
                "config": {"state": {"schema_registry": {"url": "http://localhost"}}},
            },
            "either",
        ),
    ],
)
def test_wrong_options_are_refused_before_anything_starts(tmp_path, options, message):
    with (
        pytest.raises(ConfigError, match=message) as refusal,
        Regions(tmp_path, backend="embedded", **options),
    ):
        pass

    assert "secret" not in str(refusal.value)
    assert not any(tmp_path.iterdir())


def test_the_tests_own_settings_stay_and_the_mirror_gets_the_login():
    state = {"merged_framing": "single-object", "schema_registry": {"username": "ann"}}

    config = with_registry({"state": state}, "http://localhost")

    assert config["state"]["merged_framing"] == "single-object"
    assert config["state"]["schema_registry"] == {"url": "http://localhost", "username": "ann"}
    assert config["mirror"]["schema_registry"] == config["state"]["schema_registry"]


def test_a_region_still_unpacks_into_four_fields():
    name, bootstrap, url, config = region = Region("east", "kafka", "node", Path())

    assert (name, bootstrap, url, config, region.registry) == (*region, None)


def test_parallel_tests_do_not_choose_a_port_that_is_not_bound_yet():
    def chosen_by_another(first):
        code = "from connectors.embedded.host import *\n"
        code += f"with claiming_ports(): print(free_port({first}))"
        return int(subprocess.check_output([sys.executable, "-c", code]))

    with claiming_ports():
        port = free_port()
        assert chosen_by_another(port) != port
