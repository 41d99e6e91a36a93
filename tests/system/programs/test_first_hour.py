"""A newcomer's first hour: install the last commit into an empty home, and follow the guides.

DWCP_INSTALLS chooses the ways to install; `make test-install` tries all that fetch dependencies.
The default lends them from this environment: pip would spend a minute on parsing the index.
"""

import contextlib
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from connectors.embedded.host import free_port
from dwcp.client.http import post_json
from dwcp.local import KAFKA_PORT, WEB_PORT
from schemas.kernels import library_of, sources
from tests.harness.installing import lend_dependencies
from tests.harness.kernels import HAS_COMPILER
from tests.harness.markdown import fenced, saved_files, shell_blocks, transcript
from tests.harness.nginx import fleet_config, nginx_program
from tests.harness.regions import new_broker, running
from tests.harness.repository import PACKAGES, ROOT, name_of, shipped_files
from tests.harness.stock import StockKafka
from tests.harness.waiting import until, wait_until

_VENV = f"{shlex.quote(sys.executable)} -m venv .venv"
_BUILD = f"{shlex.quote(sys.executable)} -m build"
_PIP = ".venv/bin/pip install --quiet --no-compile -c requirements.lock"
_OUR_PIP = f"{shlex.quote(sys.executable)} -m pip --python .venv/bin/python install --quiet"
INSTALLS = {
    "lent": f"{_VENV} --without-pip && {_BUILD} && {_OUR_PIP} --no-compile --no-index dist/*.whl",
    "wheel": f"{_VENV} && {_BUILD} && {_PIP} dist/*.whl",
    "sdist": f"{_VENV} && {_BUILD} --sdist && {_PIP} dist/*.tar.gz",
    "git": f'{_VENV} && {_PIP} "git+file://$PWD"',
    "clone": "make setup",
}

_UNLESS_IT_HANGS = ("timeout", "--signal=ABRT", "600")  # Python then says where it stood
DEPLOYMENT = ROOT / "docs" / "deployment.md"
SCALING = ROOT / "docs" / "scaling.md"
GUIDES = [
    path
    for path in sorted({*ROOT.glob("docs/**/*.md")} - {DEPLOYMENT})
    if transcript(path.read_text())
]
LONG = pytest.mark.long("the quick start, and repository/test_documents.py")


def stop_processes_in(folder):
    """Stop what the pid files name. nginx needs SIGTERM to stop its workers."""
    for path in folder.glob("*.pid"):
        with contextlib.suppress(FileNotFoundError, psutil.Error):
            if (process := psutil.Process(int(path.read_text()))).cwd() == str(folder):
                process.send_signal(signal.SIGTERM if "nginx" in process.name() else signal.SIGKILL)


class Stranger:
    """Types commands in a project of their own, whose modules are named like our packages."""

    def __init__(self, folder: Path) -> None:
        self.home = folder / "home"
        self.home.mkdir()
        for package in {*PACKAGES} - {"dwcp"}:
            (self.home / f"{package}.py").write_text("raise SystemExit('not part of DWCP')\n")
        kept = {
            name: text
            for name, text in os.environ.items()
            if not name.startswith(("XDG_", "PYTHON"))
        }
        path = f"{folder / 'dwcp/.venv/bin'}{os.pathsep}{os.environ['PATH']}"
        self._environ = kept | {"HOME": str(self.home), "PATH": path, "PYTHONFAULTHANDLER": "1"}
        clone = ["git", "clone", "--quiet", str(ROOT), str(folder / "dwcp")]
        subprocess.run(clone, check=True)

    def types(self, command: str) -> str:
        """Run a command and return what it prints."""
        ended = subprocess.run(
            [*_UNLESS_IT_HANGS, "/bin/bash", "-e", "-o", "pipefail", "-c", command],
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

    def follows_in(self, folder, files, steps):
        """Save a guide's files in a folder, type its commands there, and stop what they started."""
        for name, content in files.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(content)
        try:
            self.follows((f"cd {folder}; {command}", output) for command, output in steps)
        finally:
            stop_processes_in(folder)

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

        wait_until(is_printed, 120, f"`{command}` to print {expected!r}")


@pytest.fixture(scope="module", params=os.environ.get("DWCP_INSTALLS", "lent").split())
def stranger(request, tmp_path_factory) -> Iterator[Stranger]:
    made = Stranger(folder := tmp_path_factory.mktemp("stranger"))
    if request.param == "lent":
        lend_dependencies(folder / "dwcp" / ".venv")
    made.types(f"cd ../dwcp && {INSTALLS[request.param]}")
    yield made
    made.types("dwcp down")


@pytest.fixture(scope="module")
def python_client(stranger):
    stranger.types(f"cd ../dwcp && {_OUR_PIP} --no-compile --no-deps ./clients/python")


@pytest.fixture(scope="module")
def regions(stranger):
    """The two regions as the README's quick start leaves them."""
    stranger.follows(transcript((ROOT / "README.md").read_text()))
    return json.loads(stranger.types("dwcp up --json"))["regions"]


def with_addresses(page, regions):
    """Return a page with the regions' real addresses, because the usual ports may be taken."""
    addresses = {}
    for number, region in enumerate(regions):
        addresses[f"127.0.0.1:{KAFKA_PORT + number}"] = region["bootstrap"]
        addresses[f"http://127.0.0.1:{WEB_PORT + number}"] = region["url"]
    usual = "|".join(map(re.escape, addresses))
    return re.sub(usual, lambda match: addresses[match[0]], page.read_text())


async def test_the_quick_start_mirrors_a_topic_and_survives_a_cut(stranger, regions) -> None:
    here, there = regions
    source, target = StockKafka(here["bootstrap"]), StockKafka(there["bootstrap"])

    stranger.types("dwcp state patch vm-17 /power=running")
    seen = f"dwcp state get vm-17 --url {there['url']}"
    await until(lambda: stranger.shows(seen, "running"), 120, "the write in us-east")

    source.write_numbered("orders", range(300))
    source.until_same("orders", target, "eu-west.orders")

    cut = {"from": "eu-west", "to": "us-east"}  # the console's button
    await post_json(here["url"], "/demo/links", {**cut, "is_cut": True})
    stranger.types("dwcp state patch vm-17 /power=stopped")
    source.write_numbered("orders", range(300, 400))
    assert not stranger.shows(seen, "stopped")
    await post_json(here["url"], "/demo/links", {**cut, "is_cut": False})
    await until(lambda: stranger.shows(seen, "stopped"), 120, "the write after the cut")
    source.until_same("orders", target, "eu-west.orders")
    assert "orders" in stranger.types("dwcp mirror status")


def test_new_local_regions_follow_merge_rules_2(stranger, regions):
    nodes = json.loads(stranger.types("dwcp status --json"))["nodes"]
    assert [node["merge_rules"]["in_force"] for node in nodes] == [2, 2]
    assert "\ndwcp_merge_rules 2.0\n" in stranger.types(f"curl -s {regions[0]['url']}/metrics")


def test_the_readme_s_faust_agent_prints_a_write_of_the_other_region(stranger, regions):
    text = with_addresses(ROOT / "README.md", regions)
    folder = stranger.home / "inventory"
    folder.mkdir()
    (folder / "inventory.py").write_text(fenced(text, "python")[0])
    (log := folder / "log").touch()
    start_worker, expected = re.search(r"`(faust .*?)` prints\s`(.*?)`", text).groups()

    pid = stranger.types(f"cd inventory; {start_worker} >log 2>&1 & echo $!")
    try:
        wait_until(lambda: expected in log.read_text(), 120, f"{expected} in {log}")
    finally:
        os.kill(int(pid), signal.SIGKILL)


def test_the_wheel_has_the_files_that_are_checked_as_shipped(stranger):
    wheels = [*stranger.home.parent.glob("dwcp/dist/*.whl")]
    if not wheels:
        pytest.skip("this kind of installation keeps no wheel")
    with zipfile.ZipFile(wheels[0]) as wheel:
        names = {name for name in wheel.namelist() if ".dist-info/" not in name}

    libraries = [*map(library_of, sources())] * HAS_COMPILER
    client_modules = (ROOT / "clients/python/dwcp_client").glob("_[a-z]*.py")
    shared = [f"dwcp/client/shared/{module.name}" for module in client_modules]
    assert names == {*map(name_of, [*shipped_files(), *libraries]), *shared}


@pytest.mark.parametrize("guide", GUIDES, ids=name_of)
@pytest.mark.usefixtures("python_client")
@LONG
def test_a_guide_works_as_written(stranger, regions, guide, tmp_path):
    """`-k docs/mirror.md` chooses one page. `tests.harness.plugin` runs the tutorial's test."""
    text = with_addresses(guide, regions)

    stranger.follows_in(tmp_path, saved_files(text), transcript(text))


def test_the_deployment_guide_gives_a_valid_configuration(stranger, tmp_path):
    text, _ = DEPLOYMENT.read_text().split("## 3. Start the nodes")

    stranger.follows_in(tmp_path, saved_files(text), transcript(text))


def on_this_machine(text, area, kafka_port, web_port):
    """Move one region of the deployment guide to loopback; `area` is `eu` or `us`."""
    link_port = free_port()
    for theirs, ours in {
        f"kafka.{area}:9092": f"127.0.0.1:{kafka_port}",
        f"{area}.example.com:7400": f"127.0.0.1:{link_port}",
        f"{area}.example.com:6066": f"localhost:{web_port}",
        f"{area}.example.com": "localhost",
    }.items():
        assert theirs in text
        text = text.replace(theirs, ours)
    for theirs, ours in {  # in the first file that has not been moved
        'listen: "*:7400"': f'listen: "127.0.0.1:{link_port}"',
        'bind: "*"': f"port: {web_port}",
        "replication_factor: 3": "replication_factor: 1",
    }.items():
        assert theirs in text
        text = text.replace(theirs, ours, 1)
    return text


def through_the_proxy(port):
    """Return the steps that start nginx, and check it as the scaling guide says."""
    url = f"https://localhost:{port}"
    check = dict(shell_blocks(SCALING.read_text()))["Behind a proxy"]
    access = f"--url {url} --ca certs/ca.pem --token $(cat bearer-token)"
    return [
        (f'{nginx_program()} -p "$PWD" -c nginx.conf 2> nginx.log', ""),
        (check.replace("https://proxy.example.com", url), '"entity": "web-2"'),
        (f"dwcp state put a//b '{{}}' {access}", ""),
        (f"dwcp state watch --prefix a/ --from start --count 1 {access}", '"entity": "a//b"'),
        (f"curl --cacert certs/ca.pem {url}/state", '"Unauthorized"'),
    ]


@pytest.mark.usefixtures("python_client")
@LONG
def test_the_first_deployment_works_on_the_reader_s_own_kafka(stranger, tmp_path):
    """The last test, because it stops the regions of `dwcp up`, as the reader has by then."""
    stranger.types("dwcp down")
    kafka_ports, web_port, proxy_port = (free_port(), free_port()), free_port(), free_port()
    text = on_this_machine(DEPLOYMENT.read_text(), "eu", kafka_ports[0], web_port)
    text = on_this_machine(text, "us", kafka_ports[1], free_port())
    upstreams = free_port(), web_port  # the first is down
    certificate = tmp_path / "certs/eu-west.pem"
    nginx = fleet_config(tmp_path / "nginx.pid", proxy_port, upstreams, certificate)
    setup, ending = map(transcript, text.split("## Keep them running"))
    steps = [*setup, *through_the_proxy(proxy_port), *ending]

    with running(*(new_broker(tmp_path / str(port), port=port) for port in kafka_ports)):
        stranger.follows_in(tmp_path, saved_files(text) | {"nginx.conf": nginx}, steps)
