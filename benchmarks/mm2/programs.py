"""The Go programs in `go/`, built at their first use."""

import functools
import shutil
import subprocess
from pathlib import Path

from connectors.embedded.host import cache_folder


@functools.cache
def go_programs() -> Path:
    """Return the folder that has them."""
    go = shutil.which("go")
    if go is None:
        raise SystemExit("go is not on the PATH: install Go, which builds the verifier of copies")
    folder = cache_folder() / "benchmark-programs"
    command = [go, "build", "-buildvcs=false", "-o", f"{folder}/", "./..."]
    subprocess.run(command, cwd=Path(__file__).with_name("go"), check=True)
    return folder
