"""python.md: what services import, from its signatures and docstrings."""

import ast
import inspect
import re
import sys
import textwrap
import typing
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple, Self

import faust

import dwcp.faust
import dwcp.testing
from connectors.encryption import Encryption
from connectors.producer import ProducerSettings, StateProducer
from streams.service_logs.reader import Accepted
from tests.harness.reference._markdown import fenced, prose
from tests.harness.repository import ROOT

sys.path.append(str(ROOT / "clients/python"))  # only pytest has it on its path
import dwcp_client
from dwcp_client import Client, FakeClient, _logs, _reads, _values, _writes, keys

_SECTION = re.compile(r"^(Args|Attributes|Returns|Yields|Raises|Example):\n", re.MULTILINE)
_ITEM = re.compile(r"^(\*{0,2}\w+): ", re.MULTILINE)
_MODULE = re.compile(r"\b(?:[a-z_]+\.)+(?=[A-Z]|datetime\b)")
_ALIAS = re.compile(r"\b(Document|OnStale|Wait)\b")
_LINE_CHARS = 100
# The other public methods of these classes serve nodes.
_FOR_SERVICES = {
    StateProducer: ("put", "delete", "patch", "add", "insert", "discard", "concurrent", "flush"),
    ProducerSettings: (),
    Encryption: ("encrypt", "decrypt", "open_document"),
}


class Docstring(NamedTuple):
    """A docstring in Google's style: its text, and its sections by title."""

    text: str
    sections: dict[str, str]

    @classmethod
    def of(cls, subject: object) -> Self:
        text, *rest = _SECTION.split(inspect.getdoc(subject) or "")
        bodies = (textwrap.dedent(body).strip() for body in rest[1::2])
        return cls(text.strip(), dict(zip(rest[::2], bodies, strict=True)))

    def items(self, title: str) -> dict[str, str]:
        """Return the descriptions in a section, by name."""
        _, *rest = _ITEM.split(self.sections.get(title, ""))
        return dict(zip(rest[::2], rest[1::2], strict=True))


def methods_of(kind: type, inherited_from: type = object) -> dict[str, Callable[..., Any]]:
    """Return the public methods that a class defines, but does not merely override."""
    return {
        name: member
        for name, member in vars(kind).items()
        if inspect.isfunction(member)
        if not name.startswith("_") and not hasattr(inherited_from, name)
    }


def fields_of(kind: type) -> dict[str, Any]:
    """Return the types of a class's fields."""
    if issubclass(kind, faust.Record | faust.App):  # what they inherit is Faust's
        return inspect.get_annotations(kind)
    hints = typing.get_type_hints(kind)
    return {name: hint for name, hint in hints.items() if not name.startswith("_")}


def _class(kind: type) -> Iterator[str]:
    docstring = Docstring.of(kind)
    yield f"### {kind.__name__}"
    if "Args" in docstring.sections:  # users make no others
        yield _signature(f"class {kind.__name__}", _definition(kind.__init__), "")
    yield from _description(docstring, [*_attributes(kind, docstring)])


def _attributes(kind: type, docstring: Docstring) -> Iterator[str]:
    fields = fields_of(kind)
    descriptions = docstring.items("Attributes")
    for name, member in vars(kind).items():
        if isinstance(member, property) and not name.startswith("_"):
            fields[name] = inspect.signature(member.fget).return_annotation
            descriptions[name] = inspect.getdoc(member)
    for name, text in descriptions.items():
        hint = fields.get(name, Any)
        yield _item(name if hint is Any else f"{name}: {_type(hint)}", text)


def _methods(owner: str, kind: type, inherited_from: type = object) -> Iterator[str]:
    for method in methods_of(kind, inherited_from).values():
        yield from _method(owner, method)


def _method(owner: str, method: Callable[..., Any]) -> Iterator[str]:
    keyword = "async def" if inspect.iscoroutinefunction(method) else "def"
    definition = _definition(method)
    result = ast.unparse(definition.returns)
    if hasattr(method, "__wrapped__"):  # by `asynccontextmanager`
        result = result.replace("AsyncIterator", "AsyncContextManager")
    yield f"### {owner}.{method.__name__}"
    yield _signature(f"{keyword} {method.__name__}", definition, f" -> {result}")
    yield from _description(Docstring.of(method))


def _definition(method: Callable[..., Any]) -> Any:
    """Parse its source, because each Python prints annotations in its own way."""
    return ast.parse(textwrap.dedent(inspect.getsource(method))).body[0]


def _signature(start: str, definition: ast.FunctionDef, end: str) -> str:
    texts = [_ALIAS.sub(_spelt_out, text) for text in _parameters(definition.args)][1:]  # no `self`
    if len(code := f"{start}({', '.join(texts)}){end}") > _LINE_CHARS:
        code = "\n".join([f"{start}(", *(f"    {text}," for text in texts), f"){end}"])
    return fenced(code.replace("'", '"'), "python")


def _parameters(arguments: ast.arguments) -> Iterator[str]:
    required = [None] * (len(arguments.args) - len(arguments.defaults))
    yield from map(_parameter, arguments.args, [*required, *arguments.defaults])
    if arguments.vararg or arguments.kwonlyargs:
        yield f"*{ast.unparse(arguments.vararg)}" if arguments.vararg else "*"
    yield from map(_parameter, arguments.kwonlyargs, arguments.kw_defaults)
    if arguments.kwarg:
        yield f"**{ast.unparse(arguments.kwarg)}"


def _parameter(argument: ast.arg, default: ast.expr | None) -> str:
    return ast.unparse(argument) + (f" = {ast.unparse(default)}" if default else "")


def _spelt_out(alias: re.Match[str]) -> str:
    return _type(getattr(_values, alias[0]))


def _type(hint: object) -> str:
    return _MODULE.sub("", inspect.formatannotation(hint))


def _description(docstring: Docstring, attributes: Sequence[str] = ()) -> Iterator[str]:
    yield from map(prose, docstring.text.split("\n\n"))
    if arguments := docstring.items("Args"):
        yield "\n".join(_item(name, text) for name, text in arguments.items())
    if listed := "\n".join(attributes):
        yield f"**Attributes:**\n\n{listed}"
    for title in ("Returns", "Yields"):
        if title in docstring.sections:
            yield f"**{title}:** {prose(docstring.sections[title])}"
    for error, text in docstring.items("Raises").items():
        yield f"**Raises `{error}`:** {prose(text)}"
    if "Example" in docstring.sections:
        yield fenced(docstring.sections["Example"], "python")


def _item(name: str, text: str) -> str:
    return f"- `{name}`: {prose(text)}"


def _results() -> Iterator[str]:
    for name in sorted({*dwcp_client.__all__} - {"Client", "FakeClient"}):
        yield from _class(getattr(dwcp_client, name))


def _keys() -> Iterator[str]:
    yield from _class(keys.Keys)
    yield from _methods("Client.keys", keys.Keys)


def _fake() -> Iterator[str]:
    shared = [name for name in dir(FakeClient) if name[0] != "_" and hasattr(Client, name)]
    links = (f"[`{name}`](#client{name})" for name in shared)
    yield from _class(FakeClient)
    yield f"It has these methods of `Client`: {', '.join(links)}."
    yield from _methods("FakeClient", FakeClient, Client)


def _faust() -> Iterator[str]:
    for name in dwcp.faust.__all__:
        yield from _class(kind := getattr(dwcp.faust, name))
        yield from _methods(name, kind, faust.App) if kind is dwcp.faust.App else ()
    yield from _class(Accepted)


def _kafka() -> Iterator[str]:
    for kind, names in _FOR_SERVICES.items():
        yield from _class(kind)
        for name in names:
            yield from _method(kind.__name__, getattr(kind, name))


def _testing() -> Iterator[str]:
    members = {name: getattr(dwcp.testing, name) for name in dwcp.testing.__all__}
    for name, member in reversed(members.items()):  # the fixtures first
        if inspect.isclass(member):
            yield from _class(member)
            yield from _methods(name, member)
        else:
            yield f"### {name}"
            yield from _description(Docstring.of(inspect.unwrap(member)))


def _joined(blocks: Callable[..., Iterator[str]], *arguments: object) -> str:
    return "\n\n".join(blocks(*arguments))


PARTS = {
    "client": partial(_joined, _class, Client),
    "writes": partial(_joined, _methods, "Client", _writes.Writes),
    "reads": partial(_joined, _methods, "Client", _reads.Reads),
    "keys": partial(_joined, _keys),
    "logs": partial(_joined, _methods, "Client", _logs.Logs),
    "regions": partial(_joined, _methods, "Client", Client),
    "results": partial(_joined, _results),
    "fake": partial(_joined, _fake),
    "faust": partial(_joined, _faust),
    "kafka": partial(_joined, _kafka),
    "testing": partial(_joined, _testing),
}
