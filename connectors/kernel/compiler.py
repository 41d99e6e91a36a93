"""Compiles the kernel; in a clone, `python -m connectors.kernel.compiler` does so in place.

The library's name has a hash of its source, so one that was built from other code is never found.
The package's build runs this file before anything is installed: it needs only the standard library.
"""

import hashlib
import os
import shlex
import subprocess
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path
from typing import Final

SOURCE: Final = Path(__file__).with_name("compiled.c")


class CompilerError(Exception):
    """There is no C compiler, or it failed."""

    def __str__(self) -> str:
        return (
            "The kernel for record batches was not compiled, so it runs in Python, and mirroring "
            "takes several times the CPU. Install a C compiler and Python's headers, then DWCP "
            f"again. The cause: {super().__str__()}"
        )


def library_name() -> str:
    """Return the file name of the library that belongs to this source."""
    return f"compiled-{hashlib.sha256(SOURCE.read_bytes()).hexdigest()[:16]}.abi3.so"


def compile_kernel(folder: Path, flags: Sequence[str] = ()) -> Path:
    """Build the library in a folder, in place of older ones; `CC` names the compiler.

    Raises:
        CompilerError: With what the compiler said.
    """
    library = folder / library_name()
    unfinished = library.with_suffix(f".{os.getpid()}.so")  # a running node has the old file mapped
    command = [
        *shlex.split(os.environ.get("CC") or "cc"),
        *("-std=gnu11", "-O2", "-fPIC", "-shared", *flags),
        *(("-undefined", "dynamic_lookup") if sys.platform == "darwin" else ()),
        *(f"-I{sysconfig.get_path(name)}" for name in ("include", "platinclude")),
        *(str(SOURCE), "-o", str(unfinished)),
    ]
    try:
        subprocess.run(command, check=True, capture_output=True, text=True)  # noqa: S603
    except OSError as error:
        raise CompilerError(f"{command[0]}: {error.strerror}") from error
    except subprocess.CalledProcessError as error:
        raise CompilerError(error.stderr.strip() or str(error)) from error
    unfinished.replace(library)
    for stale in set(folder.glob("compiled-*.abi3.so")) - {library}:
        stale.unlink()
    return library


if __name__ == "__main__":
    try:
        compile_kernel(SOURCE.parent)
    except CompilerError as failure:
        sys.exit(str(failure))
