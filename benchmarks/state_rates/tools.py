"""The environment that `quix.lock` describes, installed at its first use."""

import hashlib
import subprocess
import sys
from pathlib import Path

from connectors.embedded.host import cache_folder

LOCK = Path(__file__).parents[1] / "quix.lock"


def tool(name: str) -> Path:
    """Return a program of that environment."""
    digest = hashlib.sha256(LOCK.read_bytes() + sys.version.encode()).hexdigest()[:16]
    folder = cache_folder() / f"benchmark-quix-{digest}"
    if not (folder / "complete").exists():
        print(f"installing Quix Streams into {folder} ...", file=sys.stderr)
        subprocess.run([sys.executable, "-m", "venv", "--clear", folder], check=True)
        install = [f"{folder}/bin/pip", "install", "--quiet", "--disable-pip-version-check"]
        subprocess.run([*install, "-r", LOCK], check=True, stdout=sys.stderr)
        (folder / "complete").touch()
    return folder / "bin" / name
