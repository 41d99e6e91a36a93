"""Which Kafka opens a data folder, and which one runs the tools."""

import contextlib
import json
import subprocess

import pytest
from click.testing import CliRunner

from connectors.embedded.folder import VERSION_NAME, BrokerFolder
from connectors.embedded.host import free_port
from connectors.embedded.jars import (
    EMBEDDED_VERSIONS,
    KAFKA_VERSION,
    UNRECORDED_VERSION,
    ensure_jars,
    jar_folder,
)
from dwcp.cli.jars import fetch_jars_for
from dwcp.cli.kafka import _TOOLS, kafka
from tests.harness.kafka_versions import DEFAULT_KAFKA
from tests.harness.releases import CURRENT, PREVIOUS, SIXTH, cached_release
from tests.harness.stock import StockKafka


def test_each_folder_fetches_only_the_version_that_it_needs(tmp_path, monkeypatch):
    fetched = []
    monkeypatch.setattr("dwcp.cli.jars.fetch_jars", fetched.append)
    folder = BrokerFolder.at(tmp_path)
    folder.formatting_path.mkdir()
    fetch_jars_for([tmp_path])
    folder.finish_formatting(KAFKA_VERSION)
    fetch_jars_for([tmp_path])
    (folder.data_path / VERSION_NAME).unlink()
    fetch_jars_for([tmp_path])

    assert fetched == [DEFAULT_KAFKA, KAFKA_VERSION, "4.4.0"]


@pytest.mark.parametrize("record", [b"9.0.0\n", b"", b"4.2", b"\xff\0" * 500], ids=len)
def test_an_unknown_or_damaged_record_starts_nothing(tmp_path, record):
    path = BrokerFolder.at(tmp_path).data_path / VERSION_NAME
    path.parent.mkdir()
    path.write_bytes(record)
    place = ["--data-dir", str(tmp_path), "--port", str(free_port())]
    result = CliRunner().invoke(kafka, ["up", *place, "--json"])

    error = json.loads(result.stdout)["error"]
    assert error["reason"] == "BrokerStart"
    assert str(path) in error["message"]
    assert [file.read_bytes() for file in path.parent.iterdir()] == [record]


@pytest.mark.parametrize("version", EMBEDDED_VERSIONS)
def test_every_tool_runs_from_the_version_that_is_cached(tmp_path, monkeypatch, version):
    cached = ensure_jars(version=version)[0].parent
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    jar_folder(version).parent.mkdir()
    jar_folder(version).symlink_to(cached)
    for tool in _TOOLS:
        command = CURRENT.command("kafka", tool, "--", "--version")
        assert version in subprocess.check_output(command, stderr=subprocess.STDOUT, text=True)


@contextlib.contextmanager
def broker_of(release, folder):
    def run(*arguments):
        command = release.command("kafka", *arguments, "--data-dir", folder, "--json")
        return json.loads(subprocess.check_output(command, env=release.env))

    try:
        yield run("up", "--port", free_port())
    finally:
        run("down")


def take_turns(folder, releases):
    """Let each release find and add a transaction and a group's offset; return Kafka's versions."""
    versions, written = [], []
    for turn, release in enumerate(releases):
        with broker_of(release, folder) as status:
            versions.append(status["version"])
            stock = StockKafka(status["bootstrap"])
            if written:
                assert stock.values("orders") == written
                assert stock.committed("billing", "orders")[0].offset == turn
            else:
                stock.create("orders", 3)
            number = turn * 3  # goes to partition 0
            stock.write_numbered("orders", [number], {"transactional.id": "shop"})
            written.append(b"%d" % number * 20)
            stock.commit("billing", "orders", turn + 1)
    return versions


def test_a_released_folder_stays_on_its_kafka(tmp_path):
    releases = [cached_release(SIXTH), CURRENT]

    assert take_turns(tmp_path / "kafka", releases) == [UNRECORDED_VERSION] * 2


@pytest.mark.long("test_a_released_folder_stays_on_its_kafka")
def test_a_new_folder_survives_a_rollback(tmp_path):
    releases = [CURRENT, cached_release(PREVIOUS), CURRENT]

    assert take_turns(tmp_path / "kafka", releases) == [KAFKA_VERSION] * 3
