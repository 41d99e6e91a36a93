"""A newcomer's first hour: install the last commit into an empty home, and follow the README.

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
from typing import Any

import pytest

from dwcp.client.http import post_json
from tests.broker.test_mirror import produce, until_same
from tests.support.repository import PACKAGES, ROOT
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.broker, pytest.mark.timeout(900)]


_VENV = f"{shlex.quote(sys.executable)} -m venv .venv"
_BUILD = f"{shlex.quote(sys.executable)} -m build"
_PIP = ".venv/bin/pip install --quiet --no-compile -c requirements.lock"
INSTALLS = {
    "wheel": f"{_VENV} && {_BUILD} && {_PIP} dist/*.whl",
    "sdist": f"{_VENV} && {_BUILD} --sdist && {_PIP} dist/*.tar.gz",
    "git": f'{_VENV} && {_PIP} "git+file://$PWD"',
    "clone": "make setup",
}


def quick_start():
    """Return the README's commands from `dwcp up` until just before `dwcp down`."""
    lines = re.findall(r"^    \$ ([^#\n]+)", (ROOT / "README.md").read_text(), re.MULTILINE)
    commands = [line.strip() for line in lines]
    return commands[commands.index("dwcp up") : commands.index("dwcp down")]


class Stranger:
    """Types commands in a project of their own, whose modules are named like our packages."""

    def __init__(self, folder: Path) -> None:
        self._home = folder / "home"
        self._home.mkdir()
        for package in {*PACKAGES, "benchmarks"} - {"dwcp"}:
            (self._home / f"{package}.py").write_text("raise SystemExit('not part of DWCP')\n")
        kept = {
            name: text
            for name, text in os.environ.items()
            if not name.startswith(("XDG_", "PYTHON"))
        }
        path = f"{folder / 'dwcp/.venv/bin'}{os.pathsep}{os.environ['PATH']}"
        self._environ = kept | {"HOME": str(self._home), "PATH": path}
        clone = ["git", "clone", "--quiet", str(ROOT), str(folder / "dwcp")]
        subprocess.run(clone, check=True)

    def types(self, command: str) -> str:
        """Run a command and return what it prints."""
        ended = subprocess.run(
            ["/bin/sh", "-c", command],
            cwd=self._home,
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


@pytest.fixture(params=os.environ.get("DWCP_INSTALLS", "wheel").split())
def stranger(request, tmp_path: Path) -> Iterator[Stranger]:
    made = Stranger(tmp_path)
    made.types(f"cd ../dwcp && {INSTALLS[request.param]}")
    yield made
    made.types("dwcp down")


async def test_the_quick_start_mirrors_a_topic_and_survives_a_cut(stranger: Stranger) -> None:
    assert "hello" in "".join(map(stranger.types, quick_start())).splitlines()
    assert "loopback" in stranger.types("python -m dwcp link bench --list")
    regions: list[dict[str, Any]] = json.loads(stranger.types("dwcp up --json"))["regions"]
    here, there = regions

    stranger.types("dwcp state patch vm-17 /power=running")
    seen = f"dwcp state get vm-17 --url {there['url']}"
    await until(lambda: stranger.shows(seen, "running"), 30, "the write in us-east")

    produce(here["bootstrap"], "orders", range(300))
    await until_same(here["bootstrap"], "orders", there["bootstrap"], "eu-west.orders")

    cut = {"from": "eu-west", "to": "us-east"}  # the console's button
    await post_json(here["url"], "/demo/links", {**cut, "is_cut": True})
    stranger.types("dwcp state patch vm-17 /power=stopped")
    produce(here["bootstrap"], "orders", range(300, 400))
    assert not stranger.shows(seen, "stopped")
    await post_json(here["url"], "/demo/links", {**cut, "is_cut": False})
    await until(lambda: stranger.shows(seen, "stopped"), 60, "the write after the cut")
    await until_same(here["bootstrap"], "orders", there["bootstrap"], "eu-west.orders")
    assert "orders" in stranger.types("dwcp mirror status")
