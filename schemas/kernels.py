"""Compiles the kernels, and picks for each the compiled one or the one in Python.

A kernel is a folder with `compiled.c` and `reference.py`, which give the same results. Its user
calls `select(reference)`, as connectors/kernel/selection.py does. A library's name has a hash of
its source, so one that was built from other code is never found. The package's build runs this
file before anything is installed: it needs only the standard library.
"""

import hashlib
import os
import shlex
import subprocess
import sys
import sysconfig
from collections.abc import Sequence
from enum import StrEnum
from functools import cache
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType
from typing import Final

_ROOT: Final = Path(__file__).parents[1]
_PACKAGES: Final = ("connectors", "schemas", "transport")


class KernelName(StrEnum):
    """As status shows it, and as DWCP_KERNEL takes it."""

    COMPILED = "compiled"
    PYTHON = "python"


class CompilerError(Exception):
    """There is no C compiler, or it failed."""

    def __str__(self) -> str:
        return (
            "A kernel was not compiled, so it runs in Python, and replication takes several times "
            "the CPU. Install a C compiler and Python's headers, then DWCP again. "
            f"The cause: {super().__str__()}"
        )


def sources() -> list[Path]:
    """Return the C source of every kernel."""
    return sorted(path for name in _PACKAGES for path in (_ROOT / name).rglob("compiled.c"))


def source_of(reference: ModuleType) -> Path:
    """Return the C source that lies beside a kernel's `reference.py`."""
    return Path(str(reference.__file__)).with_name("compiled.c")


def library_of(source: Path) -> Path:
    """Return where an installation has the library that belongs to a source."""
    digest = hashlib.sha256(source.read_bytes()).hexdigest()
    return source.with_name(f"compiled-{digest[:16]}.abi3.so")


def compile_source(source: Path, folder: Path, flags: Sequence[str] = ()) -> Path:
    """Build a library in a folder, in place of older ones; `CC` names the compiler.

    Raises:
        CompilerError: With what the compiler said.
    """
    library = folder / library_of(source).name
    unfinished = library.with_suffix(f".{os.getpid()}.so")  # a running node has the old file mapped
    command = [
        *shlex.split(os.environ.get("CC") or "cc"),
        *("-std=gnu11", "-O2", "-fPIC", "-shared", *flags),
        *(("-undefined", "dynamic_lookup") if sys.platform == "darwin" else ()),
        *(f"-I{sysconfig.get_path(name)}" for name in ("include", "platinclude")),
        *(str(source), "-o", str(unfinished)),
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


def load(library: Path) -> ModuleType:
    """Load a compiled kernel; raises `ImportError` if it is missing, or for another platform."""
    spec = spec_from_file_location("compiled", library)
    if spec is None or spec.loader is None:
        raise ImportError(f"{library} is no library of this platform")
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def select(reference: ModuleType) -> ModuleType:
    """Return the compiled kernel if it was built, unless DWCP_KERNEL=python."""
    return _compiled(source_of(reference)) or reference


@cache
def kernel_name() -> KernelName:
    """Return `compiled` only if no kernel falls back to Python."""
    return KernelName.COMPILED if all(map(_compiled, sources())) else KernelName.PYTHON


@cache
def _compiled(source: Path) -> ModuleType | None:
    wanted = os.environ.get("DWCP_KERNEL", "")
    if wanted not in ("", *KernelName):
        raise SystemExit(f"DWCP_KERNEL is {wanted!r}: set it to python or compiled, or unset it")
    if wanted == KernelName.PYTHON:
        return None
    try:
        return load(library_of(source))
    except ImportError as error:
        if not wanted:
            return None
        remedy = "install DWCP again with a C compiler and Python's headers, or unset it"
        raise SystemExit(f"DWCP_KERNEL is 'compiled', but {error}: {remedy}") from error
