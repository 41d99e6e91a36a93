"""Checks a node's answers against its OpenAPI description."""

import copy
import json
import re

from jsonschema import Draft202012Validator

OPEN = ("Status",)  # says that it has further keys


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
        self.unchecked = {
            operation
            for operation, responses in self._responses.items()
            if "/schemas/" in json.dumps(responses["200"])
        }

    def check(self, method, path, status, headers, text):
        operation = method, self._route(method, path.partition("?")[0])
        responses = self._responses[operation]
        response = responses.get(str(status), responses["default"])
        if "$ref" in response:
            response = self._components["responses"][response["$ref"].rpartition("/")[2]]
        assert all(name in headers for name in response.get("headers", ())), operation
        schema = response["content"][headers["Content-Type"].partition(";")[0]]["schema"]
        validator = Draft202012Validator(schema | {"components": self._components})
        for line in filter(None, text.split("\n")):
            validator.validate(json.loads(line))
            if status == 200:
                self.unchecked.discard(operation)

    def _route(self, method, path):
        routes = [route for verb, route in self._responses if verb == method]
        return max(
            (r for r in routes if re.fullmatch(re.sub(r"{\w+}", "(?s:.+)", r), path)), key=len
        )
