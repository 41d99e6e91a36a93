"""A command replaces, deletes or stops only what is DWCP's, or what it was told to."""

import os
import shutil
import stat
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from connectors.embedded.folder import BrokerFolder
from connectors.embedded.locks import try_lock
from connectors.embedded.settings import LOG_SETTINGS, broker_properties
from dwcp.certs.authority import Authority
from dwcp.cli import main
from dwcp.demo.cluster import ClusterSettings, DemoCluster
from dwcp.local import local_folder
from schemas.errors import BrokerStartError, ConfigError


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    local_folder().mkdir(parents=True)


@pytest.fixture
def authority():
    authority = Authority(Path("certs"))
    authority.init("production")
    authority.issue("client-a", hosts=["a.test"])
    for suffix in ("pem", "key"):
        shutil.copy(f"certs/ca.{suffix}", f"certs/backup.{suffix}")
    return authority


def files():
    return {str(path): path.read_bytes() for path in Path().rglob("*") if path.is_file()}


def run(command):
    """Return the exit code, and the existing files that have changed or are gone."""
    before = files()
    code = CliRunner().invoke(main, command.split()).exit_code
    after = files()
    return code, {name for name in before if before[name] != after.get(name)}


@pytest.mark.usefixtures("authority")
@pytest.mark.parametrize(
    "command",
    ["init", "issue --region ca", "issue --region backup", "issue --client a --right read"],
)
def test_a_certificate_replaces_neither_a_ca_nor_that_of_another_holder(command):
    assert run(f"certs {command} --dir certs") == (3, set())


@pytest.mark.usefixtures("authority")
@pytest.mark.parametrize("command", ["rotate", "issue --region client-a"])
def test_only_certificates_of_regions_and_clients_are_renewed(command):
    assert run(f"certs {command} --dir certs") == (0, {"certs/client-a.pem", "certs/client-a.key"})


@pytest.mark.usefixtures("authority")
def test_the_demo_issues_nothing_with_the_ca_of_a_real_cluster(tmp_path):
    cluster = DemoCluster(ClusterSettings(["client-a", "b"], tmp_path))
    before = files()

    with pytest.raises(ConfigError, match="production"):
        cluster._issue_certificates()

    assert files() == before


def test_a_new_master_key_replaces_no_other_file():
    Path("keys.new").write_text("the next keys")

    assert run("keys new keys.new") == (3, set())
    assert run("keys new keys.json") == (0, set())
    assert stat.S_IMODE(Path("keys.json").stat().st_mode) == 0o600


@pytest.mark.parametrize("output", ["input", "link"])
@pytest.mark.parametrize(
    "command",
    [
        "place --regions 2 --input input --out",
        "place --regions 2 --input other --links input --out",
        "place --regions 2 --input other --nodes input --out",
        "forecast backtest --input input --plot",
        "forecast backtest --input other --model input --plot",
        "forecast train --input input --output",
        "start --config input --profile",
    ],
)
def test_an_output_does_not_replace_an_input(command, output):
    Path("input").write_text("a b 1\n")
    Path("link").symlink_to("input")

    result = CliRunner().invoke(main, [*command.split(), output, "--json"])

    assert Path("input").read_text() == "a b 1\n"
    assert "this is the input" in result.stdout


@pytest.mark.parametrize("name", ["broker.properties", "log4j2.properties", "logs/console.log"])
def test_a_broker_does_not_take_the_folder_of_another_kafka(name, tmp_path):
    Path("logs").mkdir()
    Path(name).write_text("log.dirs=/var/lib/kafka\n")
    before = files()

    with pytest.raises(BrokerStartError, match=name):
        BrokerFolder(tmp_path).make()

    assert files() == before


def test_a_broker_takes_its_own_folder_without_the_lock_file(tmp_path):
    folder = BrokerFolder(tmp_path)
    folder.write_settings(broker_properties(1, 2, {}), LOG_SETTINGS)

    folder.make()

    assert folder.console_path.parent.is_dir()


def test_down_spares_another_program_that_has_the_pid_by_now():
    command = [sys.executable, "-ISc", "import sys; sys.stdin.read()", str(local_folder())]
    with subprocess.Popen(command, stdin=subprocess.PIPE) as other:
        (local_folder() / "up.pid").write_text(str(other.pid))

        assert run("down") == (0, set())
        assert other.poll() is None


def test_down_deletes_only_its_own_folder_and_none_that_a_broker_uses(tmp_path):
    Path("mine").mkdir()
    Path("mine/notes").touch()
    (local_folder() / "link").symlink_to(tmp_path / "mine")
    broker = BrokerFolder(local_folder() / "east" / "kafka")
    broker.make()

    with os.fdopen(try_lock(broker.lock_path)):
        assert run("down --delete") == (3, set())

    assert run("down --delete")[0] == run("down --delete")[0] == 0
    assert [*files()] == ["mine/notes"]


def test_down_does_not_claim_to_have_deleted_a_linked_folder(tmp_path):
    (local_folder() / "up.log").touch()
    local_folder().rename("elsewhere")
    local_folder().symlink_to(tmp_path / "elsewhere")

    assert run("down --delete") == (3, set())
