"""A Schema Registry in the test's process, for faults that a real one does not show on demand."""

import contextlib
from collections import defaultdict
from uuid import UUID

from aiohttp import web
from aiohttp.test_utils import TestServer

from tests.harness.waiting import pause_s


class StandInRegistry:
    """It speaks the part of Confluent's API that state needs. A schema's GUID is its id.

    Attributes:
        hidden: Ids that the replica which answers does not know yet.
        is_silent: It answers only after a client has given up.
        delay_s: Of each answer.
        invalid_words: A client cannot register a schema that has one of them.
    """

    def __init__(self):
        self.url = ""
        self.hidden = set()
        self.invalid_words = set()
        self.delay_s = 0
        self.is_read_only = self.is_silent = False
        self.lose_data()

    def lose_data(self):
        self.schemas, self.subjects = [], defaultdict(list)

    def register(self, subject, text, references=(), schema_type=None):
        """Return the id; `references` are subjects, of which the first version is meant."""
        listed = [{"name": name, "subject": name, "version": 1} for name in references]
        schema = {"schema": text, "references": listed}
        if schema_type:
            schema["schemaType"] = schema_type
        if schema not in self.schemas:
            self.schemas.append(schema)
        number = self.schemas.index(schema) + 1
        if number not in self.subjects[subject]:
            self.subjects[subject].append(number)
        return number

    @contextlib.asynccontextmanager
    async def serving(self):
        app = web.Application()
        app.router.add_route("*", "/{path:.*}", self._answer)
        async with TestServer(app) as server:
            self.url = str(server.make_url(""))
            yield self

    async def _answer(self, request):
        if delay_s := 10 if self.is_silent else self.delay_s:
            await pause_s(delay_s)
        match request.method, request.path.split("/")[1:]:
            case "POST", _ if self.is_read_only:
                return _error(40301)
            case "POST", ["subjects", subject, "versions"]:
                return self._post(subject, await request.json())
            case "GET", ["schemas", kind, name]:
                return self._schema(int(name) if kind == "ids" else UUID(name).int)
            case "GET", ["subjects", subject, *_] if self.hidden >= {*self.subjects[subject]}:
                pass
            case "GET", ["subjects", subject, "versions"]:
                return web.json_response([*range(1, len(self.subjects[subject]) + 1)])
            case "GET", ["subjects", subject, "versions", version]:
                return self._schema(self.subjects[subject][int(version) - 1])
        return _error(40401)

    def _post(self, subject, body):
        if any(word in body["schema"] for word in self.invalid_words):
            return _error(42201)
        number = self.register(subject, body["schema"], schema_type=body.get("schemaType"))
        return web.json_response({"id": number})

    def _schema(self, number):
        if number in self.hidden or not 0 < number <= len(self.schemas):
            return _error(40403)
        return web.json_response(self.schemas[number - 1] | {"id": number})


def _error(code):
    return web.json_response({"error_code": code, "message": "no"}, status=code // 100)
