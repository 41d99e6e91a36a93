"""Environments as users have them, without the minute that pip spends on the dependencies."""

import itertools
import shutil
import subprocess
import sys
import sysconfig
import tomllib
from importlib.metadata import distribution
from pathlib import Path

from packaging.requirements import Requirement

from tests.harness.repository import ROOT


def lend_dependencies(environment, *extras, more=()):
    """Link the packages that pyproject.toml requires, and only `more`, into an environment."""
    packages = Path(sysconfig.get_path("purelib", "venv", {"base": environment}))
    packages.mkdir(parents=True)
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    wanted, links = [(line, "") for line in (*project["dependencies"], *more)], {}
    wanted += [(line, "") for name in extras for line in project["optional-dependencies"][name]]
    for line, extra in wanted:  # it grows
        required = Requirement(line)
        if not required.marker or required.marker.evaluate({"extra": extra}):
            package = distribution(required.name)
            links |= {path.parts[0]: package.locate_file(path.parts[0]) for path in package.files}
            needed = itertools.product(package.requires or (), ("", *required.extras))
            wanted += set(needed).difference(wanted)
    for name in links.keys() - {"..", "__pycache__"}:
        (packages / name).symlink_to(links[name])
    (environment / "bin").mkdir()
    faust = Path(shutil.copy(Path(sys.executable).with_name("faust"), environment / "bin"))
    faust.write_text(faust.read_text().replace(sys.prefix, str(environment)))


def install_wheel(environment, extra, *more):
    """Build the wheel, install it with an extra into a new environment, and return its Python."""

    def run(*words):
        subprocess.run([sys.executable, "-m", *words], check=True)

    python = environment / "bin" / "python"
    lend_dependencies(environment, extra, more=more)
    run("venv", "--without-pip", environment)
    run("build", "--wheel", "--outdir", environment, ROOT)
    (wheel,) = environment.glob("*.whl")
    run(
        "pip",
        "--python",
        python,
        "install",
        "-q",
        "--no-compile",
        "--no-index",
        f"{wheel}[{extra}]",
    )
    return python
