"""What commands say of the regions that `dwcp up` started, also where one is silent."""

import contextlib
import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from connectors.embedded.host import LOOPBACK, free_port, local_address
from dwcp import local
from dwcp.cli import main
from dwcp.client import http
from dwcp.demo.cluster import ClusterSettings, DemoCluster
from dwcp.demo.registries import Registries
from dwcp.mirrormaker.processes import announce, reserved_port
from schemas.errors import PortInUseError
from tests.harness.canned_node import CannedNode
from tests.harness.statuses import STATUS
from tests.harness.waiting import wait_until


def run(*words: str) -> Result:
    return CliRunner().invoke(main, words)


@pytest.fixture
def urls(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[dict[str, str]]:
    """Two regions that `dwcp up` started; us-east is frozen: it only takes connections."""
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    for module in (http, local):
        monkeypatch.setattr(module, "STATUS_S", 3)
    nodes = {
        "eu-west": CannedNode(200, json.dumps(STATUS | {"document": {}, "regions": []}).encode()),
        "us-east": CannedNode(200, b""),
    }
    folder = tmp_path / "dwcp" / "local"
    folder.mkdir(parents=True)
    holder = subprocess.Popen(
        [sys.executable, "-ISc", "input()", "dwcp.local", str(folder)], stdin=subprocess.PIPE
    )
    regions = [
        {"region": name, "url": node.url, "bootstrap": node.url.removeprefix("http://")}
        for name, node in nodes.items()
    ]
    running = {"pid": holder.pid, "regions": regions, "control": nodes["eu-west"].url}
    (folder / "regions.json").write_text(json.dumps(running))
    with holder, nodes["us-east"], nodes["eu-west"], nodes["eu-west"].answering():
        # Its command line is empty for a moment after the start.
        wait_until(lambda: local.find_local(folder), 10, "the stand-in process")
        yield {name: node.url for name, node in nodes.items()}
        holder.communicate(b"\n")


def test_status_shows_who_answers_and_names_who_does_not(urls: dict[str, str]) -> None:
    found = run("status")
    assert found.exit_code == 1
    assert f"{urls['us-east']}: no answer in 3 s" in found.stdout
    assert "eu-west-1" in found.stdout
    (link,) = (line for line in found.stdout.splitlines() if line.startswith(" us-east"))
    assert link.split() == ["us-east", "connecting", "-", "window", "60", "ms", "20", "bytes", "-"]


def test_up_does_not_call_a_frozen_region_started(urls: dict[str, str]) -> None:
    found = run("up")
    assert found.exit_code == 3
    assert (
        "us-east does not answer: `dwcp down && dwcp up --regions eu-west,us-east`" in found.output
    )
    assert urls["eu-west"] not in found.output


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--registry", "run with no registry already: `dwcp down` first"),
        ("--registry-url http://:secret@localhost", "REGION=URL, such as eu-west=http"),
        ("--registry-url us-eats=http://localhost", "eu-west, us-east"),
        ("--registry-url us-east=one --registry-url us-east=other", "only once"),
        ("--registry-url us-east=http://localhost --no-registry", "either"),
        ("--registry-url us-east=http://:secret@localhost --temporary", "username"),
    ],
)
@pytest.mark.usefixtures("urls")
def test_up_refuses_registries_that_cannot_be(options, message, monkeypatch):
    monkeypatch.setattr("dwcp.temporary._dismissable", contextlib.nullcontext)
    found = run("up", *options.split())
    assert found.exit_code != 0
    assert message in found.output
    assert "secret" not in found.output


def test_up_shows_registries_and_notices_that_its_own_has_died(urls):
    def describe(registry_url):
        found = local.find_local(folder)
        found["regions"] = [found["regions"][0] | {"registry": registry_url}]
        (folder / "regions.json").write_text(json.dumps(found))

    folder = local.local_folder()
    (folder / "registries.json").write_text('{"is_embedded": true}')
    describe(url := f"{urls['eu-west']}/apis/ccompat/v6")
    assert f"registry {url}" in run("up").stdout
    assert json.loads(run("up", "--registry", "--json").stdout)["regions"][0]["registry"] == url

    describe(f"http://{local_address(free_port())}")
    assert "eu-west does not answer" in run("up").output


def test_up_keeps_the_registries_of_its_data_unless_asked(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setattr("sys.executable", "/bin/false")
    monkeypatch.setattr("dwcp.cli.jars.fetch_jars_for", list)
    with CannedNode(200, b"[]") as registry, registry.answering():
        for options in ([f"--registry-url=us-east={registry.url}"], []):
            assert "did not start" in run("up", *options).output
            assert local.local_registries(local.local_folder()).urls == {"us-east": registry.url}

    assert "--no-registry" in run("up").output
    assert "did not start" in run("up", "--no-registry").output
    assert local.local_registries(local.local_folder()) == Registries()


@pytest.mark.parametrize(
    "command",
    [
        "state get vm-17 --region us-eats",
        "mirror add orders --from eu-west --to us-eats",
        "kafka topics --region us-eats --list",
    ],
)
@pytest.mark.usefixtures("urls")
def test_a_mistyped_region_gets_the_names_of_those_there_are(command: str) -> None:
    found = run(*command.split())
    assert found.exit_code == 3
    assert "'us-eats'" in found.output
    assert "eu-west, us-east" in found.output


@pytest.mark.usefixtures("urls")
def test_a_region_names_the_node_whose_answer_is_printed_as_json() -> None:
    found = run("state", "get", "vm-17", "--region", "eu-west", "--url", "http://127.0.0.1:1")
    assert json.loads(found.stdout)["node"] == "eu-west-1"


def test_kafkas_tools_ask_for_a_region() -> None:
    found = run("kafka", "topics", "--list")
    assert found.exit_code == 2
    assert "--region" in found.output


def test_a_node_that_is_not_there_is_started_by_up() -> None:
    found = run("state", "get", "vm-17", "--url", f"http://{LOOPBACK}:{free_port()}")
    assert "`dwcp up`" in found.output


def test_a_deployed_node_that_is_not_there_is_reported_in_plain_words() -> None:
    found = run("state", "get", "vm-17", "--url", f"https://{LOOPBACK}:{free_port()}")
    assert "Cannot connect" in found.output
    assert "SSLContext" not in found.output
    assert "`dwcp up`" not in found.output


@pytest.mark.parametrize("command", ["deadletter list", "kv dump", "state get vm-17"])
@pytest.mark.usefixtures("urls")
def test_a_context_goes_before_the_local_regions(command, monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr("dwcp.cli.kafka_option.client_settings", lambda *_: sys.exit(0))
    url = f"http://{LOOPBACK}:{free_port()}"
    run("context", "add", "eu-west", "--url", url)

    assert url in run(*command.split()).output


@pytest.mark.parametrize("command", ["quota list", "quota list --region B", "audit list"])
def test_every_kind_of_command_finds_mirror_run(command, monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setattr("dwcp.cli.kafka_option.client_settings", lambda *_: sys.exit(0))
    with reserved_port(free_port()) as port:
        announce(port, "b", url := f"http://{LOOPBACK}:{port}", {"B": "b"})

        assert url in run(*command.split()).output


def test_a_command_for_one_node_takes_the_first_of_dwcp_url(urls, monkeypatch):
    monkeypatch.setenv("DWCP_URL", " ".join(urls.values()))

    assert "eu-west-1" in run("state", "get", "vm-17").stdout


async def test_up_tries_other_ports_and_gives_up_if_it_keeps_losing(tmp_path, monkeypatch):
    urls = set()

    async def lose(cluster):
        urls.add(cluster.urls["east"])
        raise PortInUseError("taken")

    monkeypatch.setattr(DemoCluster, "start", lose)
    with pytest.raises(PortInUseError):
        await local.start_cluster(ClusterSettings(["east"], tmp_path))
    assert len(urls) == local.START_ATTEMPTS
