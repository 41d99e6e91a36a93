"""Compiles the kernel for record batches into the wheel; without a compiler, the wheel is pure."""

import runpy
import sysconfig
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

PACKAGE = "connectors/kernel"


class KernelHook(BuildHookInterface):
    """An editable install gets the library beside its source, where git ignores it."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Compile before the wheel's files are collected."""
        package = Path(self.root, PACKAGE)
        compiler = runpy.run_path(str(package / "compiler.py"))
        self._scratch = tempfile.TemporaryDirectory()
        is_editable = version == "editable"
        try:
            library = compiler["compile_kernel"](
                package if is_editable else Path(self._scratch.name)
            )
        except compiler["CompilerError"] as error:
            self.app.display_warning(str(error))
            return
        if not is_editable:
            platform = sysconfig.get_platform().replace("-", "_").replace(".", "_")
            build_data["force_include"][str(library)] = f"{PACKAGE}/{library.name}"
            build_data.update(pure_python=False, tag=f"cp311-abi3-{platform}")

    def finalize(self, *_: object) -> None:
        """Remove the library once the wheel has it."""
        self._scratch.cleanup()
