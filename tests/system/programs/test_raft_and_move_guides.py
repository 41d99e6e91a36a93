"""The `sh` blocks of the guides that need Go or QEMU, typed in one shell against `dwcp up`."""

import contextlib
import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from dwcp.local import WEB_PORT
from tests.harness.guest import why_missing
from tests.harness.markdown import fenced
from tests.harness.repository import ROOT

pytestmark = pytest.mark.long("link/test_move_guest.py, and the Go adapter's manual_test.go")

DEFINE_DWCP = f'dwcp() {{ {shlex.quote(sys.executable)} -m dwcp "$@"; }}'
SHOWN_OUTPUT = re.compile(r"```sh\n[^`]*```\s*```text\n([^`]*)```")


class Reader:
    """Types in the checkout, with local regions of their own."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def types(self, script: str) -> str:
        """Run commands until one fails, and return what they print."""
        ended = subprocess.run(
            ["/bin/bash", "-e", "-c", f"{DEFINE_DWCP}\n{script}"],
            cwd=ROOT,
            env=os.environ | {"XDG_DATA_HOME": str(self.folder)},
            input="",
            capture_output=True,
            text=True,
            timeout=400,
            check=False,
        )
        assert ended.returncode == 0, ended.stdout + ended.stderr
        return ended.stdout

    def follows(self, page: str) -> None:
        """Type a page's commands, and expect each `text` block that comes right after some."""
        regions = json.loads(self.types("dwcp up --json"))["regions"]
        urls = {f"http://127.0.0.1:{WEB_PORT + n}": row["url"] for n, row in enumerate(regions)}
        script = "".join(fenced(page, "sh"))
        script = re.sub("|".join(map(re.escape, urls)), lambda usual: urls[usual[0]], script)
        shown = SHOWN_OUTPUT.findall(page)
        parts = "...".join(shown).split("...")

        output = " ".join(self.types(script).split())

        assert shown
        assert re.search(".*".join(re.escape(" ".join(part.split())) for part in parts), output)


@pytest.fixture(scope="module")
def reader() -> Iterator[Reader]:
    with tempfile.TemporaryDirectory() as folder:  # pytest's paths are too long for QEMU's sockets
        reader = Reader(Path(folder))
        yield reader
        for pid_file in reader.folder.rglob("qemu.pid"):
            with contextlib.suppress(FileNotFoundError, psutil.Error):
                process = psutil.Process(int(pid_file.read_text()))
                if str(pid_file) in process.cmdline():
                    process.kill()
        reader.types("dwcp down")


def test_the_counter_continues_in_another_region(reader):
    page = (ROOT / "docs/services/raft.md").read_text()
    program = reader.folder / "counter.go"
    program.write_text(fenced(page, "go")[0])

    reader.follows(page.replace("/tmp/counter.go", str(program)))  # noqa: S108 - not written


@pytest.mark.skipif(why_missing() is not None, reason=str(why_missing()))
def test_a_guest_and_an_image_move(reader):
    reader.follows((ROOT / "docs/services/moving-vms.md").read_text())
