"""Earlier releases, unpacked from git history and run with today's interpreter and packages."""

import fcntl
import io
import os
import subprocess
import sys
import tarfile
import tempfile
from dataclasses import dataclass
from pathlib import Path

from connectors.embedded.host import cache_folder
from tests.harness.repository import ROOT

FIRST = "635789f"
SECOND = "eba383a"
THIRD = "cce596a"
FOURTH = "4d0c8a2"
FIFTH = "80026a5"
SIXTH = "8f23c5ab"
SEVENTH = "c9fcbf51"
EIGHTH = "48df498b"
NINTH = "357f6fb9"
VERSIONS = {
    FIRST: "0.1.0",
    SECOND: "0.1.0",
    THIRD: "0.2.0",
    FOURTH: "0.3.0",
    FIFTH: "0.4.0",
    SIXTH: "0.5.0",
    SEVENTH: "0.6.0",
    EIGHTH: "0.7.0",
    NINTH: "0.8.0",
}
RELEASES = tuple(VERSIONS)
BEFORE_PREVIOUS, PREVIOUS = RELEASES[-2:]  # today's nodes promise to run beside the last one
BEFORE_RULES_2 = (FIRST, SECOND, THIRD, FOURTH)


@dataclass(frozen=True)
class Release:
    """The source tree of a release. Run it with `Popen(release.command(...), env=release.env)`."""

    root: Path

    @property
    def env(self):
        """An environment in which Python and its children import this release, in any folder."""
        path = os.pathsep.join([str(self.root), str(self.root / "clients" / "python")])
        return {**os.environ, "PYTHONPATH": path, "PYTHONSAFEPATH": "1"}

    @property
    def prefix(self):
        """Words before `python -m dwcp` that make it run this release."""
        return ["env", *(f"{name}={self.env[name]}" for name in ("PYTHONPATH", "PYTHONSAFEPATH"))]

    def command(self, *arguments):
        """The command line for `dwcp ARGUMENTS`; it runs this release only under `env`."""
        return [sys.executable, "-m", "dwcp", *map(str, arguments)]


CURRENT = Release(ROOT)


def unpack_release(commit, parent):
    """Unpack a commit into `parent/commit`."""
    command = ["git", "-C", str(ROOT), "archive", commit]
    archive = subprocess.run(command, capture_output=True, check=False)
    assert archive.returncode == 0, (
        f"release {commit} is not in this clone; try `git fetch --unshallow`: {archive.stderr!r}"
    )
    root = Path(parent) / commit
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extractall(root, filter="data")
    return Release(root)


def cached_release(commit):
    """Return a release that tests share with its bytecode, and therefore must not edit."""
    assert commit in RELEASES, "the name of a branch would go stale"
    folder = cache_folder() / "releases"
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / commit).exists():
            with tempfile.TemporaryDirectory(dir=folder) as unfinished:
                unpack_release(commit, unfinished).root.rename(folder / commit)
    return Release(folder / commit)
