"""Puts our classes into the methods of libraries that have no hooks."""

from types import FunctionType
from typing import Any


def using(function: Any, **replacements: Any) -> Any:
    """Return a copy of a library's function that sees other values for some of its global names."""
    code = function.__code__
    assert replacements.keys() <= {*code.co_names}, f"{code.co_qualname} has changed"
    names = function.__globals__ | replacements
    copied = FunctionType(code, names, None, function.__defaults__, function.__closure__)
    copied.__kwdefaults__ = function.__kwdefaults__
    return copied
