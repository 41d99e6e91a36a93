"""Picks the kernel: the compiled one if it was built, unless DWCP_KERNEL=python."""

import os
from enum import StrEnum
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Final

from connectors.kernel import reference
from connectors.kernel.compiler import SOURCE, library_name


class KernelName(StrEnum):
    """As status shows it, and as DWCP_KERNEL takes it."""

    COMPILED = "compiled"
    PYTHON = "python"


def load(library: Path) -> ModuleType:
    """Load a compiled kernel; raises `ImportError` if it is missing, or for another platform."""
    spec = spec_from_file_location("compiled", library)
    if spec is None or spec.loader is None:
        raise ImportError(f"{library} is no library of this platform")
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def _select(wanted: str) -> ModuleType:
    if wanted not in ("", *KernelName):
        raise SystemExit(f"DWCP_KERNEL is {wanted!r}: set it to python or compiled, or unset it")
    if wanted == KernelName.PYTHON:
        return reference
    try:
        return load(SOURCE.with_name(library_name()))
    except ImportError as error:
        if not wanted:
            return reference
        remedy = "install DWCP again with a C compiler and Python's headers, or unset it"
        raise SystemExit(f"DWCP_KERNEL is 'compiled', but {error}: {remedy}") from error


if TYPE_CHECKING:
    kernel = reference  # both have its signatures
else:
    kernel = _select(os.environ.get("DWCP_KERNEL", ""))

KERNEL_NAME: Final = KernelName.PYTHON if kernel is reference else KernelName.COMPILED
