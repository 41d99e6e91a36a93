"""A newcomer's first hour: install the last commit into an empty home, and follow the guides.

DWCP_INSTALLS chooses the ways to install; `make test-install` tries all of them.
"""

import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from dwcp.client.http import post_json
from tests.harness.markdown import fenced, transcript
from tests.harness.repository import PACKAGES, ROOT
from tests.harness.stock import StockKafka
from tests.harness.waiting import until, wait_until

pytestmark = pytest.mark.timeout(900)


_VENV = f"{shlex.quote(sys.executable)} -m venv .venv"
_BUILD = f"{shlex.quote(sys.executable)} -m build"
_PIP = ".venv/bin/pip install --quiet --no-compile -c requirements.lock"
INSTALLS = {
    "wheel": f"{_VENV} && {_BUILD} && {_PIP} dist/*.whl",
    "sdist": f"{_VENV} && {_BUILD} --sdist && {_PIP} dist/*.tar.gz",
    "git": f'{_VENV} && {_PIP} "git+file://$PWD"',
    "clone": "make setup",
}


GUIDES = [path for path in sorted(ROOT.glob("docs/*.md")) if transcript(path.read_text())]


class Stranger:
    """Types commands in a project of their own, whose modules are named like our packages."""

    def __init__(self, folder: Path) -> None:
        self.home = folder / "home"
        self.home.mkdir()
        for package in {*PACKAGES, "benchmarks"} - {"dwcp"}:
            (self.home / f"{package}.py").write_text("raise SystemExit('not part of DWCP')\n")
        kept = {
            name: text
            for name, text in os.environ.items()
            if not name.startswith(("XDG_", "PYTHON"))
        }
        path = f"{folder / 'dwcp/.venv/bin'}{os.pathsep}{os.environ['PATH']}"
        self._environ = kept | {"HOME": str(self.home), "PATH": path}
        clone = ["git", "clone", "--quiet", str(ROOT), str(folder / "dwcp")]
        subprocess.run(clone, check=True)

    def types(self, command: str) -> str:
        """Run a command and return what it prints."""
        ended = subprocess.run(
            ["/bin/bash", "-e", "-o", "pipefail", "-c", command],
            cwd=self.home,
            env=self._environ,
            input="",
            capture_output=True,
            text=True,
            check=False,
        )
        assert ended.returncode == 0, f"{command}: {ended.stdout}{ended.stderr}"
        return ended.stdout

    def shows(self, command: str, text: str) -> bool:
        """Say whether a command that may be refused prints a text."""
        try:
            return text in self.types(command)
        except AssertionError:
            return False

    def follows(self, steps):
        """Type a guide's commands. Those with output are repeated while replication catches up."""
        for command, expected in steps:
            if expected:
                self._waits_for(command, expected)
            else:
                self.types(command)

    def _waits_for(self, command, expected):
        pattern = ".*".join(re.escape(" ".join(part.split())) for part in expected.split("..."))

        def is_printed():
            try:
                output = self.types(command)
            except AssertionError as error:
                sys.stderr.write(f"{error}\n")
                return False
            sys.stderr.write(output)
            return re.search(pattern, " ".join(output.split())) is not None

        wait_until(is_printed, 60, f"`{command}` to print {expected!r}")


@pytest.fixture(scope="module", params=os.environ.get("DWCP_INSTALLS", "wheel").split())
def stranger(request, tmp_path_factory) -> Iterator[Stranger]:
    made = Stranger(tmp_path_factory.mktemp("stranger"))
    made.types(f"cd ../dwcp && {INSTALLS[request.param]}")
    yield made
    made.types("dwcp down")


@pytest.fixture(scope="module")
def regions(stranger):
    """The two regions as the README's quick start leaves them."""
    stranger.follows(transcript((ROOT / "README.md").read_text()))
    return json.loads(stranger.types("dwcp up --json"))["regions"]


async def test_the_quick_start_mirrors_a_topic_and_survives_a_cut(stranger, regions) -> None:
    assert "loopback" in stranger.types("python -m dwcp link bench --list")
    here, there = regions
    source, target = StockKafka(here["bootstrap"]), StockKafka(there["bootstrap"])

    stranger.types("dwcp state patch vm-17 /power=running")
    seen = f"dwcp state get vm-17 --url {there['url']}"
    await until(lambda: stranger.shows(seen, "running"), 30, "the write in us-east")

    source.write_numbered("orders", range(300))
    source.until_same("orders", target, "eu-west.orders")

    cut = {"from": "eu-west", "to": "us-east"}  # the console's button
    await post_json(here["url"], "/demo/links", {**cut, "is_cut": True})
    stranger.types("dwcp state patch vm-17 /power=stopped")
    source.write_numbered("orders", range(300, 400))
    assert not stranger.shows(seen, "stopped")
    await post_json(here["url"], "/demo/links", {**cut, "is_cut": False})
    await until(lambda: stranger.shows(seen, "stopped"), 60, "the write after the cut")
    source.until_same("orders", target, "eu-west.orders")
    assert "orders" in stranger.types("dwcp mirror status")


@pytest.mark.parametrize("guide", GUIDES, ids=lambda path: path.name)
def test_a_guide_works_as_written(stranger, regions, guide):
    text = guide.read_text().replace("http://127.0.0.1:6066", regions[0]["url"])

    stranger.follows(transcript(text))


def test_the_deployment_guide_gives_a_valid_configuration(stranger):
    text = (ROOT / "docs" / "deployment.md").read_text()
    (stranger.home / "deployment").mkdir()
    (stranger.home / "deployment" / "eu-west.yaml").write_text(fenced(text, "yaml")[0])

    output = stranger.types(f"cd deployment\n{fenced(text, 'sh')[0]}")

    assert "region eu-west, peers us-east" in output
