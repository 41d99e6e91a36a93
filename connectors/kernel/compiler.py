"""In a clone, `python -m connectors.kernel.compiler` compiles every kernel in place."""

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from schemas.kernels import CompilerError as CompilerError  # noqa: PLC0414
from schemas.kernels import compile_source, library_of, sources

SOURCE: Final = Path(__file__).with_name("compiled.c")


def library_name() -> str:
    """Return the file name of the library for record batches."""
    return library_of(SOURCE).name


def compile_kernel(folder: Path, flags: Sequence[str] = ()) -> Path:
    """Build the library for record batches in a folder; raises `CompilerError`."""
    return compile_source(SOURCE, folder, flags)


if __name__ == "__main__":
    try:
        for source in sources():
            compile_source(source, source.parent)
    except CompilerError as failure:
        sys.exit(str(failure))
