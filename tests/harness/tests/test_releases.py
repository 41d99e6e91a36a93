"""An earlier release runs with the packages that it pins."""

import subprocess
import sys
import tomllib

from packaging.requirements import Requirement

from tests.harness.releases import PREVIOUS, cached_release

SCRIPT = """
import aiokafka, faust, river
import dwcp.faust, streams.worker.app
print(aiokafka.__version__, faust.__version__, river.__version__)
"""


def test_the_last_release_imports_its_own_pins():
    release = cached_release(PREVIOUS)
    project = tomllib.loads((release.root / "pyproject.toml").read_text())["project"]
    pins = {pin.name: str(pin.specifier) for pin in map(Requirement, project["dependencies"])}

    printed = subprocess.check_output([sys.executable, "-c", SCRIPT], env=release.env, text=True)

    expected = [pins[name] for name in ("aiokafka", "faust-streaming", "river")]
    assert [f"=={version}" for version in printed.split()] == expected
