"""Earlier releases, unpacked from git history and run with today's interpreter.

A release uses today's packages, except those that its `pyproject.toml` does not allow.
"""

import fcntl
import functools
import hashlib
import io
import json
import os
import subprocess
import sys
import tarfile
import tempfile
import tomllib
from dataclasses import dataclass
from importlib.metadata import distributions
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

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
PREVIOUS = RELEASES[-1]  # today's nodes promise to run beside the last one
BEFORE_RULES_2 = (FIRST, SECOND, THIRD, FOURTH)


@dataclass(frozen=True)
class Release:
    """The source tree of a release. Run it with `Popen(release.command(...), env=release.env)`."""

    root: Path

    @property
    def env(self):
        """An environment in which Python and its children import this release, in any folder."""
        folders = [self.root, self.root / "clients" / "python"]
        if unmet := _unmet_requirements(self.root):
            folders.append(_cached_packages(unmet))
        path = os.pathsep.join(map(str, folders))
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
    return Release(_cached(commit, lambda parent: unpack_release(commit, parent).root))


def _cached(name, build):
    """Return a folder of the cache; `build(parent)` makes and returns it if it is missing."""
    folder = cache_folder() / "releases"
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / name).exists():
            with tempfile.TemporaryDirectory(dir=folder) as unfinished:
                build(Path(unfinished)).rename(folder / name)
    return folder / name


@functools.cache
def _installed_versions():
    return {canonicalize_name(package.name): package.version for package in distributions()}


def _unmet_requirements(root):
    lines = tomllib.loads((root / "pyproject.toml").read_text())["project"]["dependencies"]
    unmet = []
    for requirement in map(Requirement, lines):
        is_needed = requirement.marker is None or requirement.marker.evaluate()
        version = _installed_versions().get(canonicalize_name(requirement.name))
        if is_needed and (version is None or version not in requirement.specifier):
            unmet.append(str(requirement))
    return unmet


def _cached_packages(requirements):
    """Return a folder with what today's packages lack to meet these requirements."""

    def install(parent):
        # `--target` alone would install all that they depend on, such as NumPy, a second time.
        plan = json.loads(_pip_install("--dry-run", "--report", "-", *requirements))
        pins = ["{name}=={version}".format_map(step["metadata"]) for step in plan["install"]]
        _pip_install("--no-deps", "--target", parent / "packages", *pins)
        return parent / "packages"

    inputs = (requirements, sys.implementation.cache_tag, sorted(_installed_versions().items()))
    digest = hashlib.sha256(repr(inputs).encode()).hexdigest()
    return _cached(f"packages-{digest[:16]}", install)


def _pip_install(*arguments):
    # `-I`, because the caller may have put another release's packages on the path.
    command = [sys.executable, "-I", "-m", "pip", "install", "--quiet", *arguments]
    return subprocess.check_output([*command, "--disable-pip-version-check"])
