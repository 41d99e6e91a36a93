"""The OpenAPI description, derived from the operations of `streams.web.api`."""

import ast
import functools
import inspect
import itertools
import json
import threading
from collections.abc import Iterator
from types import ModuleType
from typing import Any, Final

from pydantic import BaseModel, ConfigDict, TypeAdapter
from pydantic.json_schema import GenerateJsonSchema

from streams.web.api.common import Error
from streams.web.api.fields import INTERNAL, REMEDY, UNAUDITED, Query
from streams.web.api.operation import (
    BYTES,
    JSON,
    LINES,
    PNG,
    SEGMENT,
    TEXT,
    Answer,
    Answerer,
    AnyOperation,
    DryRun,
    Permission,
    RawBody,
    all_operations,
    refusal,
)
from streams.web.generators import SCHEMAS, Json, fit_to_generators, operation_id

_INTRODUCTION: Final = """\
State, links and the console's data of one node; any node of a region answers for all of it.

The console's lists come in pages: give `next` of one page as `page` of the following one. Some
changes take `dry_run=true`, which checks them and says what would happen. A token, bound, condition
or dry run that a route would ignore gets 400. Every error is `{"error": {"reason", "message"}}`.
JSON keys are never removed; new ones may be added. JSON lines come with their other media type if
`Accept` names only that.

A node that only mirrors answers lists of state and links empty, with `"module_off": true`.
"""
_COOKIE: Final = {
    "type": "apiKey",
    "in": "cookie",
    "description": "Given by /login; the name ends with the port",
}
_TOKENS: Final = (
    "web.read_token, for changes web.write_token; for data also a token of web.services"
)
_SECURITY: Final = {
    "bearer": {"type": "http", "scheme": "bearer", "description": _TOKENS},
    "read": _COOKIE | {"name": "dwcp_read_6066"},
    "write": _COOKIE | {"name": "dwcp_write_6066"},
}
_ANY_ERROR: Final = refusal(
    "Such as 401 `Unauthorized`, 403 `Forbidden`, 404 `ModuleOff` or 429 `TooManyRequests`"
)
_NEXT: Final = {"type": ["string", "null"], "description": "Give it as `page`; null at the end"}
_GENERIC_RESPONSES: Final = {
    name: {"description": text, "content": {JSON: {"schema": schema}}}
    for name, text, schema in (
        ("Object", "Done", {"type": "object"}),
        ("Page", "A page", {"type": "object", "required": ["next"], "properties": {"next": _NEXT}}),
        ("Error", "An error with its reason", {"$ref": SCHEMAS + "Error"}),
    )
}
_SHARED_PARAMETERS: Final = {  # by an operation that has them
    ("get", "/state/{entity}"): ("entity", "token", "max_staleness_s", "on_stale"),
    ("get", "/state"): ("where",),
    ("get", "/kv/{key}"): ("key",),
    ("get", "/events"): ("limit", "page"),
    ("post", "/deadletters/{number}/replay"): ("number", "dry_run"),
}
_UNTYPED: Final = {JSON: dict, LINES: dict, BYTES: bytes, PNG: bytes, TEXT: str}
_BUILDING: Final = threading.Lock()  # it parses source, which fails in two threads of Python 3.11


def description() -> str:
    """Return it as JSON. Built on demand, because it would slow every start of a node."""
    with _BUILDING:
        return _build()


@functools.cache
def _build() -> str:
    operations = [operation for operation in all_operations() if operation.is_published]
    describer = _Describer(operations)
    paths: Json = {}
    for operation in operations:
        methods = paths.setdefault(operation.template, {})
        methods[operation.method.lower()] = describer.operation(operation)
    responses = {"AnyError": describer.response(_ANY_ERROR)} | _GENERIC_RESPONSES
    document = {
        "openapi": "3.1.0",
        "info": {"title": "A DWCP node", "version": "1", "description": _INTRODUCTION},
        "servers": [{"url": "."}],  # beside this document, so a proxy's path prefix stays
        "security": [*({name: []} for name in _SECURITY), {}],
        "paths": paths,
        "components": {
            "securitySchemes": _SECURITY,
            **_shared_parts(paths),
            "responses": responses,
            "schemas": describer.named_schemas(),
        },
    }
    fit_to_generators(document)
    return json.dumps(document)


def _shared_parts(paths: Json) -> Json:
    """Return the components that other descriptions may refer to. Ours has them inline."""
    parameters = {
        parameter["name"]: parameter
        for (method, path), names in _SHARED_PARAMETERS.items()
        for parameter in paths[path][method]["parameters"]
        if parameter["name"] in names
    }
    answers = (paths[path]["get"]["responses"]["200"] for path in ("/state", "/state/{entity}"))
    headers = {name: header for answer in answers for name, header in answer["headers"].items()}
    example = paths["/mirror"]["post"]["requestBody"]["content"][JSON]["example"]
    rule = {"schema": {"type": "object", "required": ["from", "topic"]}, "example": example}
    bodies = {"Mirrored": {"content": {JSON: rule}}}
    return {"parameters": parameters, "headers": headers, "requestBodies": bodies}


class _Describer:
    """Describes operations. Their schemas are made together, so that each type has one name."""

    def __init__(self, operations: list[AnyOperation]) -> None:
        used = itertools.chain([Error], _UNTYPED.values(), *map(_types_of, operations))
        self._types = list(used)
        together: Any = tuple.__class_getitem__(tuple(self._types))
        adapter = TypeAdapter[Any](together, config=ConfigDict(use_attribute_docstrings=True))
        root = adapter.json_schema(ref_template=SCHEMAS + "{model}", schema_generator=_Generator)
        self._schemas: list[Json] = root["prefixItems"]
        self._named: Json = root["$defs"]
        self._inlined: set[str] = set()

    def named_schemas(self) -> Json:
        return {name: schema for name, schema in self._named.items() if name not in self._inlined}

    def operation(self, operation: AnyOperation) -> Json:
        responses = {str(status): self.response(answer) for status, answer in _answers(operation)}
        parts: Json = {
            "operationId": operation_id(operation.method, operation.template),
            "summary": operation.summary,
            "description": operation.description,
            "security": [{}] if operation.permission is Permission.ANYBODY else None,
            "parameters": list(self._parameters(operation)),
            "requestBody": self._body(operation),
            "responses": responses | _other_errors(operation),
        }
        return {key: part for key, part in parts.items() if part}

    def response(self, answer: Answer) -> Json:
        text = inspect.getdoc(answer.types[0]) if answer.types else "Done"
        response: Json = {"description": answer.text or text}
        for name, kind in answer.headers.items():
            response.setdefault("headers", {})[name] = _parameter(self._schema(kind))
        if answer.media_type is not None:
            kinds = answer.types or [_UNTYPED[answer.media_type]]
            choices = [self._schema(kind) for kind in kinds]
            schema = choices[0] if len(choices) == 1 else {"anyOf": choices}
            response["content"] = {answer.media_type: {"schema": schema}}
        if other := answer.other_media_type:
            response["content"][other] = {"schema": self._schema(_UNTYPED[other])}
        if answer.media_type == LINES:
            # Java's client goes by the first type, and would take the first line for the answer.
            response["content"][LINES] = response["content"].pop(LINES)
        return response

    def _parameters(self, operation: AnyOperation) -> Iterator[Json]:
        for name, pattern in SEGMENT.findall(operation.path):
            schema: Json = {"type": "integer" if pattern.startswith("[0-9]") else "string"}
            if name in operation.path_texts:
                schema["description"] = operation.path_texts[name]
            yield {"name": name, "in": "path", "required": True} | _parameter(schema)
        if operation.dry_run is DryRun.IN_URL:
            schema = {"type": "boolean", "default": False, "description": operation.dry_run_text}
            yield {"name": "dry_run", "in": "query"} | _parameter(schema)
        for place, model in (("query", operation.query), ("header", operation.headers)):
            model_name = self._schema(model)["$ref"].removeprefix(SCHEMAS)
            self._inlined.add(model_name)
            fields = self._named[model_name]
            for name, schema in fields["properties"].items():
                is_required = name in fields.get("required", ())
                yield {"name": name, "in": place, "required": is_required} | _parameter(schema)

    def _body(self, operation: AnyOperation) -> Json | None:
        if (body := operation.body) is None:
            return None
        content: Json = {"schema": self._schema(_body_type(operation))}
        if operation.example is not None:
            content["example"] = operation.example
        media_type = body.media_type if isinstance(body, RawBody) else JSON
        return {"required": not operation.is_body_optional, "content": {media_type: content}}

    def _schema(self, kind: Any) -> Json:
        return self._schemas[self._types.index(kind)]


class _Generator(GenerateJsonSchema):
    """pydantic's generator, with the docstrings of fields, and without what only nodes need."""

    def field_title_should_be_set(self, schema: Any) -> bool:  # noqa: ARG002
        return False  # code generators would make a type of each

    def generate_inner(self, schema: Any) -> Json:
        described = super().generate_inner(schema)
        described.pop(REMEDY, None)
        described.pop(UNAUDITED, None)
        if described.get("minLength") == 0:
            del described["minLength"]
        if described.get("default", "") is None:  # it stands for a field that is left out
            del described["default"]
        return described

    def model_schema(self, schema: Any) -> Json:
        described = super().model_schema(schema)
        fields = described.get("properties", {})
        for name, text in _field_texts(schema["cls"]):
            fields.get(name, {}).setdefault("description", text)
        for name in [name for name in fields if INTERNAL in fields[name]]:
            del fields[name]
        return described


def _field_texts(model: type[BaseModel]) -> Iterator[tuple[str, str]]:
    """Pydantic would read a model's source at import, in every start of a node."""
    for base in model.__mro__[: model.__mro__.index(BaseModel)]:
        texts = _docstrings(inspect.getmodule(base))
        for name, field in model.model_fields.items():
            if text := texts.get((base.__name__, name)):
                yield field.alias or name, text


@functools.cache
def _docstrings(module: ModuleType) -> dict[tuple[str, str], str]:
    """Return the docstrings of attributes, by class and attribute."""
    texts = {}
    for node in ast.parse(inspect.getsource(module)).body:
        if isinstance(node, ast.ClassDef):
            for statements in itertools.pairwise(node.body):
                match statements:
                    case ast.AnnAssign(ast.Name(name)), ast.Expr(ast.Constant(str(text))):
                        texts[node.name, name] = " ".join(text.split())
    return texts


def _body_type(operation: AnyOperation) -> Any:
    return operation.body.described if isinstance(operation.body, RawBody) else operation.body


def _types_of(operation: AnyOperation) -> Iterator[Any]:
    yield from (operation.query, operation.headers, _body_type(operation))
    for answer in operation.answers.values():
        yield from (*answer.types, *answer.headers.values())


def _answers(operation: AnyOperation) -> list[tuple[int, Answer]]:
    implied = {200: Answer()}
    if operation.query is not Query or not operation.is_read:
        implied[400] = refusal("`InvalidChange`")
    if operation.answerer is not Answerer.NODE:
        implied[503] = refusal(f"Such as when {operation.answerer.value} is not available")
    return sorted({**implied, **operation.answers}.items())


def _other_errors(operation: AnyOperation) -> Json:
    """A generated Go client would parse JSON lines as the `default` answer, in spite of a 200."""
    has_lines = any(answer.media_type == LINES for answer in operation.answers.values())
    statuses = ("4XX", "5XX") if has_lines else ("default",)
    return {status: {"$ref": "#/components/responses/AnyError"} for status in statuses}


def _parameter(field: Json) -> Json:
    """A parameter has its description beside its schema, and is left out instead of being null."""
    schema = dict(field)
    if schema.get("default") in ("", []):
        del schema["default"]
    match schema.get("anyOf"):
        case [choice, {"type": "null"}]:
            del schema["anyOf"]
            schema = choice | schema
    if "const" in schema:  # Python's generator skips an operation with a constant header
        schema["enum"] = [schema.pop("const")]
    text = schema.pop("description", None)
    return {"description": text, "schema": schema} if text else {"schema": schema}
