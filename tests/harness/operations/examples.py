"""A working request for each HTTP operation, and the odd requests that are derived from it.

`examples/AREA.yaml` maps `METHOD TARGET (optional remark)` to the attributes of an `Example`. Its
entry `setup` has steps that run once. In a request, `$n` is a number that no accepted write has
used, and any other `$name` is that key of a step's answer.
"""

import copy
import enum
import json
import re
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path
from urllib.parse import parse_qsl

import yaml

FOLDER = Path(__file__).with_name("examples")
AREAS = sorted(path.stem for path in FOLDER.glob("*.yaml"))
_ODD_TEXTS = {
    bool: ("True", "1", "false", "False", "", "x"),
    int: ("", "x", "-1", "0", "1.5", "9" * 20),
    str: ("", "x"),
}
_ODD_VALUES = {
    bool: (None, "true", 1),
    int: (None, "1", 1.0, True, -1),
    str: (None, 7, ""),
    list: (None, "x", [7], []),
    dict: (None, "x"),
}
_ODD_BODIES = (b"", b"{}", b"[]", b"null", b"text")


class Token(enum.Enum):
    FITTING = enum.auto()
    OTHER = enum.auto()
    NONE = enum.auto()
    SERVICE = enum.auto()
    STRANGER = enum.auto()  # a service whose key-space no example uses


@dataclass(frozen=True)
class Request:
    """What is sent to a node. A `body` of bytes is sent as it is, and any other as JSON."""

    method: str
    path: str
    query: tuple = ()
    body: object = b""
    headers: dict = field(default_factory=dict)
    node: str = "east-0"
    token: Token = Token.FITTING

    @classmethod
    def parse(cls, line, body=None):
        """Read `[NODE] METHOD TARGET`."""
        node, method, path, query = re.match(r"(\S+ )?([A-Z]+) ([^?\s]+)\??(\S*)", line).groups()
        content = body if isinstance(body, dict) else (body or "").encode()
        return cls(method, path, (*parse_qsl(query),), content, node=(node or cls.node).strip())

    @property
    def is_read(self):
        return self.method in ("GET", "HEAD")

    def is_like(self, other):
        """Unlike `==`, this ignores the order of parameters, and tells 1 from 1.0 and true."""
        return self._text() == other._text()

    def _text(self):
        return json.dumps(vars(self) | {"query": sorted(self.query)}, sort_keys=True, default=repr)

    def with_parameter(self, name, *values):
        others = (pair for pair in self.query if pair[0] != name)
        return replace(self, query=(*others, *((name, value) for value in values)))

    def with_header(self, name, value):
        return replace(self, headers=self.headers | {name: value})

    def with_field(self, path, *values):
        """Set a field such as `entries.0.term`, or without a value remove it."""
        body = parent = copy.deepcopy(self.body) if isinstance(self.body, dict) else {}
        *steps, name = path.split(".")
        for step in steps:
            parent = parent[int(step)] if step.isdigit() else parent[step]
        parent.pop(name, None)
        parent.update((name, value) for value in values)
        return replace(self, body=body)


@dataclass(frozen=True)
class Example:
    """A request that succeeds whenever its steps have run.

    Attributes:
        before: Steps that run first, and again after each accepted write. A step maps a request
            to its body, or a method of `Stage` to its argument.
        parameters: A valid value for each optional parameter; likewise `fields` and `options`,
            which are headers.
        shows: Keys at any depth of the answer whose values are recorded; with `?`, their presence.
        is_brief: It only adds a case to another example, so only what is optional is varied.
        changes_nothing: It is no read, but has no effect on this stage.
        waits_for_marks: It takes long enough for nodes to write time marks and snapshots.
        read_s: When to stop waiting for the end of the answer.
    """

    name: str
    body: object = None
    headers: dict = field(default_factory=dict)
    before: list = field(default_factory=list)
    parameters: dict = field(default_factory=dict)
    fields: dict = field(default_factory=dict)
    options: dict = field(default_factory=dict)
    shows: list = field(default_factory=list)
    is_brief: bool = False
    changes_nothing: bool = False
    waits_for_marks: bool = False
    read_s: float = 30

    @property
    def request(self):
        return replace(Request.parse(self.name, self.body), headers=self.headers)

    def variants(self):
        """Return requests by their names in the record."""
        request = self.request
        variants = {"example": request}
        parameters, fields = dict(self.parameters), dict(self.fields)
        if not self.headers and request.node == Request.node:
            variants["sibling"] = _at_sibling(request)
        if not self.is_brief:
            variants.update(_general_variants(request))
            parameters |= {name: int(v) if v.isdigit() else v for name, v in request.query}
            fields |= self.body if isinstance(self.body, dict) else {}
        for name, value in parameters.items():
            variants.update(_parameter_variants(request, name, value))
        for name, value in fields.items():
            variants.update(_field_variants(request, name, value))
        for name, value in self.options.items():
            variants |= {f"{name}:{text}": request.with_header(name, text) for text in (value, "x")}
        return {name: v for name, v in variants.items() if v is request or not v.is_like(request)}


@cache
def load(area):
    """Return an area's steps of setup, and its examples."""
    entries = yaml.safe_load((FOLDER / f"{area}.yaml").read_text())
    setup = entries.pop("setup", [])
    return setup, [Example(name, **(entry or {})) for name, entry in entries.items()]


def _at_sibling(request):
    return replace(request, node="east-1")


def _general_variants(request):
    yield "no token", replace(request, token=Token.NONE)
    yield "other token", replace(request, token=Token.OTHER)
    yield "forwarded", request.with_header("Dwcp-Forwarded", "east-1")
    yield "from west", request.with_header("Dwcp-Region", "west")
    yield "If-Match", request.with_header("If-Match", '"1"')
    for name, value in (("colour", "red"), ("max_staleness_s", "900"), ("dry_run", "true")):
        yield f"?{name}={value}", request.with_parameter(name, value)
    if request.is_read:
        yield "HEAD", replace(request, method="HEAD")
        return
    yield "?dry_run=false", request.with_parameter("dry_run", "false")
    for body in _ODD_BODIES:
        yield f"body {body.decode() or 'empty'}", replace(request, body=body)
    for name, value in (("colour", "red"), ("dry_run", True), ("dry_run", False)):
        yield f"{name}:{json.dumps(value)}", request.with_field(name, value)


def _parameter_variants(request, name, value):
    is_flag = isinstance(value, bool)
    valid = "true" if is_flag else str(value)
    repeats = [("true", "false"), ("false", "true")] if is_flag else [(valid, "x")]
    yield f"no ?{name}", request.with_parameter(name)
    for texts in (*zip((valid, *_ODD_TEXTS[type(value)])), *repeats):
        yield f"?{name}={'&'.join(texts)}", request.with_parameter(name, *texts)
    if not request.headers and request.node == Request.node:
        for text in (valid, "True") if is_flag else (valid,):
            if (name, text) not in request.query:
                yield f"sibling ?{name}={text}", _at_sibling(request.with_parameter(name, text))


def _field_variants(request, name, valid):
    if isinstance(request.body, dict):
        yield f"no {name}", request.with_field(name)
    for value in (valid, *_ODD_VALUES[type(valid)]):
        yield f"{name}:{json.dumps(value, separators=(',', ':'))}", request.with_field(name, value)
