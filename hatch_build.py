"""Adds the client's code and the kernels to the wheel; without a compiler, the wheel is pure."""

import runpy
import sysconfig
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class KernelHook(BuildHookInterface):
    """An editable install gets each library beside its source, where git ignores it."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Compile before the wheel's files are collected."""
        is_editable = version == "editable"
        if not is_editable:  # see dwcp/client/shared
            for module in Path(self.root, "clients/python/dwcp_client").glob("_[a-z]*.py"):
                build_data["force_include"][str(module)] = f"dwcp/client/shared/{module.name}"
        kernels = runpy.run_path(str(Path(self.root, "schemas", "kernels.py")))
        self._scratch = tempfile.TemporaryDirectory()
        for source in kernels["sources"]():
            folder = source.parent if is_editable else tempfile.mkdtemp(dir=self._scratch.name)
            try:
                library = kernels["compile_source"](source, Path(folder))
            except kernels["CompilerError"] as error:
                self.app.display_warning(str(error))
                return
            if not is_editable:
                platform = sysconfig.get_platform().replace("-", "_").replace(".", "_")
                in_wheel = source.with_name(library.name).relative_to(self.root)
                build_data["force_include"][str(library)] = in_wheel.as_posix()
                build_data.update(pure_python=False, tag=f"cp311-abi3-{platform}")

    def finalize(self, *_: object) -> None:
        """Remove the libraries once the wheel has them."""
        self._scratch.cleanup()
