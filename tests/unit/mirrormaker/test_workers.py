"""`dwcp mirror run --workers`: each worker's ports and names, and the command that starts it."""

import os

import pytest
from click.testing import CliRunner

from dwcp.cli import main
from dwcp.mirrormaker.processes import reserved_port, running
from dwcp.mirrormaker.runner import node_configs, worker_configs
from dwcp.mirrormaker.translation import translate
from schemas.errors import ConfigError

TAKEN_PORT = 6067


@pytest.fixture(autouse=True)
def _own_ports(monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setattr("dwcp.mirrormaker.processes.free_port", lambda p: p + (p == TAKEN_PORT))
    monkeypatch.setattr("connectors.embedded.locks._GLANCE_S", -1.0)


@pytest.fixture
def translation(tmp_path):
    path = tmp_path / "mm2.properties"
    path.write_text(
        "clusters = A, B\nA.bootstrap.servers = a:9092\nB.bootstrap.servers = b:9092\n"
        "A->B.enabled = true\nB->A.enabled = true\n"
    )
    return translate(path)


@pytest.mark.parametrize(("wanted", "first_ports"), [(None, [6068, 6071]), (8080, [8080, 8083])])
def test_each_target_has_a_port_for_each_worker(translation, wanted, first_ports):
    with node_configs(translation, {}, wanted, 3) as configs:
        assert [config.web.port for config in configs.values()] == first_ports
        announced = {entry["url"]: entry["region"] for entry in running()}

    workers = [worker_configs(translation, {}, first_ports, index) for index in range(3)]
    nodes = [config for configs in workers for config in configs.values()]
    assert announced == {node.web_url: node.region for node in nodes}
    assert len(announced) == len({node.node_name for node in nodes}) == 6
    assert running() == []


def test_ports_that_another_process_has_reserved_are_passed_over_or_refused():
    with reserved_port(6070):
        with reserved_port(None, 3) as first:
            assert first == 6071
        with pytest.raises(ConfigError, match=r"--port.*6070"), reserved_port(6069, 2):
            pass


def test_ports_end_at_65535(translation):
    with pytest.raises(ConfigError, match="port"), node_configs(translation, {}, 65_534, 2):
        pass


def test_workers_cannot_read_a_pipe_again(tmp_path, monkeypatch):
    monkeypatch.setattr("dwcp.cli.start.start_logs", lambda **_: None)
    os.mkfifo(tmp_path / "pipe")

    for path in ("-", str(tmp_path / "pipe")):
        result = CliRunner().invoke(main, ["mirror", "run", path, "--workers=2"])
        assert result.exit_code == 3
        assert "regular file" in " ".join(result.stderr.split())
