"""What the source says of classes, constants and members of enums."""

import ast
import inspect
import itertools
from enum import Enum
from types import ModuleType


def class_meaning(kind: type) -> str:
    """Return a class's own docstring, without sections such as `Attributes:`."""
    paragraphs = inspect.cleandoc(kind.__doc__ or "").split("\n\n")
    return " ".join(itertools.takewhile(lambda paragraph: ":\n" not in paragraph, paragraphs))


def attribute_docstrings(owner: type | ModuleType) -> dict[str, str]:
    """Return the docstring below each assignment of a module or class, by the assigned name."""
    module = ast.parse(inspect.getsource(owner))
    body = module.body[0].body if isinstance(owner, type) else module.body
    docstrings = {}
    for assignment, following in itertools.pairwise(body):
        match assignment, following:
            case (
                ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)),
                ast.Expr(ast.Constant(str(text))),
            ):
                docstrings[name] = text
    return docstrings


def member_meanings(kind: type[Enum]) -> dict[str, str]:
    """Return the docstring of each member, by its value."""
    docstrings = attribute_docstrings(kind)
    if unexplained := [member.name for member in kind if member.name not in docstrings]:
        raise ValueError(f"write a docstring below {', '.join(unexplained)} of {kind.__name__}")
    return {str(member.value): docstrings[member.name] for member in kind}
