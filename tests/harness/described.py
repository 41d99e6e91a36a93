"""Checks a node's answers against its OpenAPI description."""

import copy
import functools
import json
import re

from jsonschema import Draft202012Validator

from streams.web import openapi

OPEN = ("Status", "LastDrill", "RecentCutover", "Page")  # they say that they have further keys


class Description:
    """Stricter than what is published: a key that is not described fails too."""

    def __init__(self, document):
        self._components = copy.deepcopy(document["components"])
        for name, schema in self._components["schemas"].items():
            schema["additionalProperties"] = name in OPEN
        self._responses = {
            (method.upper(), route): operation["responses"]
            for route, operations in document["paths"].items()
            for method, operation in operations.items()
        }
        self._valid_shapes = set()
        self.unchecked = {
            operation
            for operation, responses in self._responses.items()
            if "/schemas/" in json.dumps(responses["200"])
        }

    def has(self, method, path):
        return self.route(method, path) is not None

    def response(self, method, path, status):
        responses = self._responses[method, self.route(method, path)]
        keys = (str(status), f"{status // 100}XX", "default")
        response = next(responses[key] for key in keys if key in responses)
        if "$ref" in response:
            return self._components["responses"][response["$ref"].rpartition("/")[2]]
        return response

    def check(self, method, path, status, headers, text):
        path = path.partition("?")[0]
        operation = method, self.route(method, path)
        response = self.response(method, path, status)
        assert all(name in headers for name in response.get("headers", ())), operation
        schema = response["content"][headers["Content-Type"].partition(";")[0]]["schema"]
        validator = Draft202012Validator(schema | {"components": self._components})
        for line in filter(None, text.split("\n")):
            validator.validate(json.loads(line))
            if status == 200:
                self.unchecked.discard(operation)

    def check_success(self, method, path, text):
        """Check a body or line of a 200. Simulations poll a lot, so each shape is checked once."""
        operation = method, path.partition("?")[0]
        shape = operation, _shape(json.loads(text))
        if shape not in self._valid_shapes:
            *_, media_type = self._responses[operation]["200"]["content"]
            self.check(*operation, 200, {"Content-Type": media_type}, text)
            self._valid_shapes.add(shape)

    def route(self, method, path):
        routes = [route for verb, route in self._responses if verb == method]
        matching = (r for r in routes if re.fullmatch(re.sub(r"{\w+}", "(?s:.+)", r), path))
        return max(matching, key=len, default=None)


@functools.cache
def published():
    """Return the description that nodes serve."""
    return Description(json.loads(openapi.description()))


def _shape(value):
    if isinstance(value, dict):
        return tuple((key, _shape(member)) for key, member in value.items())
    if isinstance(value, list):
        return frozenset(map(_shape, value))
    return type(value)
