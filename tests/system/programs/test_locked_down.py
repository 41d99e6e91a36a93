"""Commands need no home, no user name and nothing writable."""

import subprocess
import sys

import pytest

from connectors.embedded.host import free_port
from tests.harness.certs import Certificates
from tests.harness.locked_down import locked_down


def dwcp(*words, environment=()):
    command = [*locked_down(), "env", *environment, sys.executable, "-m", "dwcp", *words]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("has_foreign_home", [False, True])
def test_a_command_gets_as_far_as_its_node(has_foreign_home, tmp_path):
    (home := tmp_path / "home").mkdir(mode=0)
    url = f"http://127.0.0.1:{free_port()}"
    words = ("mirror", "verify", "orders", "--from", "A", "--to", "B", "--url", url)

    done = dwcp(*words, environment=[f"HOME={home}"] * has_foreign_home)

    home.rmdir()
    assert "is the node running?" in " ".join(done.stderr.split())


def test_saving_a_context_says_what_it_needs():
    done = dwcp("context", "add", "west", "--url", f"http://127.0.0.1:{free_port()}")

    assert done.returncode == 3
    assert "XDG_DATA_HOME" in done.stderr


def test_a_key_store_is_opened_without_a_temporary_file(tmp_path):
    files, store, config = Certificates(tmp_path).files("b"), tmp_path / "pem", tmp_path / "yaml"
    store.write_text(files.key.read_text() + files.cert.read_text())
    client = f"{{security_protocol: SSL, keystore: {{path: {store}}}}}"
    config.write_text(f"region: b\nkafka: {{bootstrap: 'b:1', client: {client}}}")

    done = dwcp("config", "check", config)

    assert done.returncode == 0, done.stdout + done.stderr
