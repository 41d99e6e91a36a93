"""Names the user's module that hides one of DWCP's packages, whose names are common ones.

It lies beside them and imports none, because any of them may be hidden.
"""

import importlib.util
import sys
from pathlib import Path
from typing import Final

PACKAGES: Final = ("schemas", "streams", "connectors", "transport")


class HiddenPackageError(ImportError):
    """A user's file or package comes before ours on Python's path."""

    def __init__(self, name: str, path: Path) -> None:
        super().__init__(
            f"{path} hides DWCP's package `{name}`. Rename it, or move it into a package of your "
            f"own and import it as `yourapp.{name}`",
            name=name,
            path=str(path),
        )


def require_packages(*names: str) -> None:
    """Raise `HiddenPackageError` if Python would take another module for one of these packages.

    Name only those that the caller needs: a program may use the other names for its own modules.
    """
    for name in names:
        module = sys.modules.get(name)
        spec = getattr(module, "__spec__", None) if module else importlib.util.find_spec(name)
        if spec is None or spec.origin is None:
            continue
        file = Path(spec.origin).absolute()
        our_folder = Path(__file__).parent / name
        if file.parent.resolve() != our_folder.resolve():
            raise HiddenPackageError(name, file.parent if spec.submodule_search_locations else file)
