"""The guides to Faust and to testing work as written, in a folder of the reader's own."""

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from connectors.embedded.host import free_port
from tests.harness.markdown import fenced, saved_files
from tests.harness.repository import ROOT
from tests.harness.waiting import wait_until

FAUST = (ROOT / "docs/services/faust.md").read_text()
TESTING = (ROOT / "docs/services/testing.md").read_text()
LONG = pytest.mark.long("programs/test_pytest_plugin.py, which runs the examples")


class Reader:
    """Saves a page's files in a folder, and types its commands there."""

    def __init__(self, folder):
        self.folder = folder
        self._environ = os.environ | {
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "PYTHONPATH": f"{ROOT}{os.pathsep}{ROOT / 'clients/python'}",
            "XDG_DATA_HOME": str(folder),
            "DWCP_TEST_BACKEND": "embedded",
        }

    def saves(self, files):
        for name, code in files.items():
            (self.folder / name).write_text(code)

    def types(self, script):
        ended = subprocess.run(
            ["/bin/bash", "-e", "-o", "pipefail", "-c", script],
            cwd=self.folder,
            env=self._environ,
            capture_output=True,
            text=True,
            check=False,
        )
        assert ended.returncode == 0, f"{script}: {ended.stdout}{ended.stderr}"
        return ended.stdout


def is_shown(expected, output):
    """Tell whether the output has the lines of a page's block, in which `...` omits any text."""
    parts = re.split(r"\.\.\.|\n", expected)
    return re.search(".*".join(map(re.escape, parts)), output, re.DOTALL) is not None


@pytest.fixture
def reader(tmp_path):
    return Reader(tmp_path)


def test_the_tests_without_kafka_pass(reader):
    reader.saves(saved_files(FAUST) | saved_files(TESTING))

    assert "2 passed" in reader.types("pytest test_stock.py test_shop.py")


@LONG
def test_the_test_with_two_regions_passes(reader):
    reader.saves(saved_files(TESTING))
    (command,), (expected,) = fenced(TESTING, "sh"), fenced(TESTING, "text")

    output = reader.types(command)

    assert is_shown(expected, output), output


@pytest.fixture
def region(reader):
    """The first region of `dwcp up`, whose usual ports may be taken."""
    try:
        yield json.loads(reader.types("dwcp up --regions eu-west --json"))["regions"][0]
    finally:
        reader.types("dwcp down")


@LONG
def test_the_faust_worker_counts_an_order_and_serves_its_monitor(reader, region):
    addresses = {"127.0.0.1:19092": region["bootstrap"], "6070": str(free_port())}
    page = re.sub("|".join(addresses), lambda match: addresses[match[0]], FAUST)
    start, order, look = fenced(page, "sh")
    log = reader.folder / "worker.log"
    reader.saves({"shop.py": "\n\n".join(fenced(page, "python")), log.name: ""})
    reader.types("dwcp kafka topics --region eu-west --create --topic catalog")
    produce = "dwcp kafka console-producer --region eu-west --reader-property parse.key=true"
    reader.types(f"""printf 'jam\\t{{"price": 3}}\\n' | {produce} --topic catalog""")

    pid = reader.types(f"{start.strip()} >{log.name} 2>&1 & echo $!").split()[-1]
    try:
        reader.types(order)
        for line in ("tea {'sold': 2}", "jam {'price': 3}", "product: tea"):
            wait_until(lambda line=line: line in log.read_text(), 120, f"{line} in {log}")
        output = reader.types(look)
    finally:
        os.kill(int(pid), signal.SIGKILL)

    assert is_shown(fenced(page, "text")[0], output), output
