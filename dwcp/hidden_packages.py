"""Explains an import that fails because a user's module has the name of one of our packages.

A check at the start would refuse programs that work: pytest loads `dwcp.testing` in every run, and
few programs need all packages. So only an import that has failed anyway gets another message.

This module imports none of ours, because any of them may be hidden.
"""

import functools
import importlib.util
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Final

_PACKAGES: Final = ("schemas", "streams", "connectors", "transport", "benchmarks")
_PREFIXES: Final = tuple(f"{name}." for name in ("dwcp", *_PACKAGES))
_OUR_FILES: Final = {
    name: str(Path(__file__).parents[1] / name / "__init__.py") for name in _PACKAGES
}


class HiddenPackageError(ImportError):
    """A user's file or package comes before ours on Python's path."""

    def __init__(self, name: str, path: Path) -> None:
        super().__init__(
            f"{path} hides DWCP's package `{name}`. Rename it, or move it into a package of your "
            f"own and import it as `yourapp.{name}`",
            name=name,
            path=str(path),
        )


class _ExplainingLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        try:
            super().exec_module(module)
        except HiddenPackageError:
            raise
        except ImportError as error:
            failed = (error.name or "").partition(".")[0]
            for name in _PACKAGES:
                # If the user's module imports DWCP itself, it meets a half-imported `dwcp`.
                if failed in (name, "dwcp") and (path := _hiding_path(name)):
                    raise HiddenPackageError(name, path) from None
            raise


class _Finder:
    """Leaves every import to Python, unless one of our packages is hidden."""

    @staticmethod
    def find_spec(
        name: str, path: Sequence[str] | None, _target: object = None
    ) -> ModuleSpec | None:
        if not name.startswith(_PREFIXES) or not _is_any_hidden(tuple(sys.path)):
            return None
        spec = PathFinder.find_spec(name, path)
        if spec is None or type(spec.loader) is not SourceFileLoader:
            return None
        spec.loader = _ExplainingLoader(name, spec.loader.path)
        return spec


def explain_hidden_packages() -> None:
    """From now on, an import of ours that fails for a hidden package names the user's file."""
    sys.meta_path.insert(0, _Finder())


@functools.lru_cache(maxsize=1)  # a node imports hundreds of our modules
def _is_any_hidden(_search_path: tuple[str, ...]) -> bool:
    return any(map(_hiding_path, _PACKAGES))


def _hiding_path(name: str) -> Path | None:
    """Return the file or folder that Python takes for `name`, unless that is ours."""
    module = sys.modules.get(name)
    spec = getattr(module, "__spec__", None) if module else importlib.util.find_spec(name)
    if spec is None or spec.origin is None or spec.origin == _OUR_FILES[name]:
        return None
    file = Path(spec.origin).absolute()
    if file.resolve() == Path(_OUR_FILES[name]).resolve():
        return None
    return file.parent if spec.submodule_search_locations else file
