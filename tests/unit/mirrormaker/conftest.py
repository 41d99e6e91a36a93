"""Runs `dwcp config import` on a text."""

import json

import pytest
from click.testing import CliRunner

from dwcp.cli import main


class Imported:
    """The command's output; whatever the test is about, it holds no secret."""

    def __init__(self, path, options):
        command = ["config", "import", str(path), *options]
        self.text, as_json = (CliRunner().invoke(main, command + more) for more in ([], ["--json"]))
        for result in (self.text, as_json):
            assert result.exit_code in (0, 3), result.exception
            assert "s3cret" not in result.output
        self.path = path
        self.json = json.loads(as_json.stdout)
        self.keys = {
            ": ".join(filter(None, (row.get("origin"), row["key"]))): row
            for row in self.json.get("keys", ())
        }
        self.warnings = {key: row["note"] for key, row in self.keys.items() if row["warning"]}

    @property
    def config(self):
        assert self.text.exit_code == 0, self.error
        return self.json["configs"][0]

    @property
    def error(self):
        assert self.text.exit_code == 3
        assert not self.text.stdout
        return self.json["error"]["message"]

    def having(self, verdict):
        return {key for key, row in self.keys.items() if row["verdict"] == verdict}


@pytest.fixture
def imported(tmp_path):
    def run(content, *options):
        path = tmp_path / "mm2"
        path.write_bytes(content if isinstance(content, bytes) else content.encode())
        return Imported(path, options)

    return run


@pytest.fixture
def flow(imported):
    """Import the smallest file, with further lines."""
    smallest = "clusters=A,B\nA.bootstrap.servers=a:1\nB.bootstrap.servers=b:1\nA->B.enabled=true\n"
    return lambda lines="", *options: imported(smallest + lines, *options)
