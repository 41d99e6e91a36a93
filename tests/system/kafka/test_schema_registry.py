"""Contexts, rule sets and GUIDs, between two mocks of Confluent's REST API."""

import asyncio
import hashlib
import json
import uuid

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from connectors.batches.record_batch import ZSTD, build_batch, read_records
from connectors.log import NewRecord
from schemas.errors import SchemaRegistryError
from schemas.framing import IdKind, SchemaName
from streams.mirror.inspection.hashing import WITHOUT_POSSIBLE_IDS
from streams.mirror.registry.client import Registry
from streams.mirror.registry.known_ids import KnownIds
from streams.mirror.registry.schema_translator import SchemaTranslator, describe_schema
from streams.mirror.rules.rule import Rule

RULES = {"domainRules": [{"name": "encrypt", "kind": "TRANSFORM", "type": "ENCRYPT"}]}
VERSION = "confluent:version"
LOOKS_FRAMED = b"\0\0\0\0\x01 but is plain Avro"


class MockRegistry:
    """Each context counts its own ids; answers qualify subjects outside the default context."""

    def __init__(self, first_id):
        self.first_id = first_id
        self.schemas = []
        self.hidden_fields = ()
        self.url = ""

    def add(self, subject, **body):
        context = self.context_of(subject)
        guid = hashlib.sha256(json.dumps(body, sort_keys=True).encode()).digest()[:16]
        body |= {"subject": subject, "guid": str(uuid.UUID(bytes=guid))}
        body["version"] = 1 + sum(each["subject"] == subject for each in self.schemas)
        body["id"] = self.first_id + len(self.within(context))
        self.schemas.append(body)
        return body

    @staticmethod
    def context_of(subject):
        return subject.split(":")[1] if subject.startswith(":") else "."

    def within(self, context):
        return [each for each in self.schemas if self.context_of(each["subject"]) == context]

    def of_subject(self, context, subject):
        qualified = subject if subject.startswith(":") else f":{context}:{subject}"
        subject = qualified.removeprefix(":.:")
        return subject, [each for each in self.schemas if each["subject"] == subject]

    def of_guid(self, guid, *, lists_ids):
        found = [each for each in self.schemas if each["guid"] == guid]
        if lists_ids:
            return [{"context": self.context_of(s["subject"]), "id": s["id"]} for s in found]
        return {name: found[0][name] for name in ("schema", "references")}

    async def handle(self, request):
        parts, context = request.path.split("/")[1:], "."
        if parts[0] == "contexts":
            _, context, *parts = parts
        match request.method, *parts:
            case "GET", "schemas", "ids", number, "versions":
                answer = [each for each in self.within(context) if each["id"] == int(number)]
            case "GET", "schemas", "guids", guid, *rest:
                answer = self.of_guid(guid, lists_ids=bool(rest))
            case "GET", "subjects", subject, "versions":
                answer = [each["version"] for each in self.of_subject(context, subject)[1]]
            case "GET", "subjects", subject, "versions", version:
                answer = self.of_subject(context, subject)[1][int(version) - 1]
            case "POST", "subjects", subject, "versions":
                (subject, versions), body = self.of_subject(context, subject), await request.json()
                # As a real registry, it makes no new version of a schema that the subject has.
                same = (each for each in versions if body.items() <= each.items())
                stored = next(same, None) or self.add(subject, **body)
                if VERSION in (properties := stored.get("metadata", {}).get("properties", {})):
                    properties[VERSION] = str(stored["version"])
                answer = {"id": stored["id"]}
            case "POST", "subjects", subject:
                last = self.of_subject(context, subject)[1][-1]
                if (await request.json()).get("metadata") != last.get("metadata"):
                    return web.json_response({"error_code": 40403}, status=404)
                answer = {name: last[name] for name in last.keys() - self.hidden_fields}
        return web.json_response(answer)


@pytest.fixture
async def registries():
    mocks, servers = (MockRegistry(1), MockRegistry(100)), []
    for mock in mocks:
        app = web.Application()
        app.router.add_route("*", "/{path:.*}", mock.handle)
        servers.append(server := TestServer(app))
        await server.start_server()
        mock.url = str(server.make_url(""))
    yield mocks
    for server in servers:
        await server.close()


async def mirrored(source_url, target_url, *records):
    async def answer(asked):
        translator.hear([await describe_schema(Registry(source_url), asked)])

    def ask(request):
        answers.extend(asyncio.ensure_future(answer(asked)) for asked in request["schemas"])

    answers = []
    translator = SchemaTranslator("east", Registry(target_url), KnownIds(), ask)
    batch = build_batch(records, ZSTD)
    [translated], _ = await translator.translated(Rule("east", "orders"), "orders", [batch])
    content = WITHOUT_POSSIBLE_IDS.content
    assert [*map(content, read_records(translated))] == [*map(content, read_records(batch))]
    return read_records(translated)


def framed(schema):
    return b"\0" + schema["id"].to_bytes(4) + b"data"


def guid_header(schema, name="__value_schema_id"):
    return name, b"\1" + uuid.UUID(schema["guid"]).bytes + b"\0"  # with Protobuf's message index


def reference(subject):
    return {"name": subject, "subject": subject, "version": 1}


@pytest.mark.parametrize("target_context", ["", ".copies"])
async def test_subjects_of_a_context_arrive_with_their_references(registries, target_context):
    source, target = registries
    source.add("orders-value", schema="of the default context, with the same id")
    source.add("note", schema="note")
    source.add(":.shared:unit", schema="unit")
    source.add(":.shared:money", schema="money", references=[reference("unit")])
    source.add(":.live:item", schema="item")
    references = [*map(reference, ("item", ":.shared:money", ":.:note"))]
    order = source.add(":.live:orders-value", schema="order", references=references)
    target_url = f"{target.url}/contexts/{target_context}" if target_context else target.url

    [copy] = await mirrored(
        f"{source.url}/contexts/.live", target_url, NewRecord(None, framed(order))
    )

    names = ["east.item", "east.shared.unit", "east.shared.money", "east.default.note"]
    prefix = f":{target_context}:" if target_context else ""
    assert [each["subject"] for each in target.schemas] == [
        prefix + name for name in (*names, "east.orders-value")
    ]
    assert [each["subject"] for each in target.schemas[-1]["references"]] == [names[0], *names[2:]]
    assert copy.value == framed(target.schemas[-1])


async def test_the_references_of_a_guid_are_in_its_own_context(registries):
    source, _ = registries
    for subject, size in (("item", 1), (":.live:item", 2)):
        source.add(subject, schema=json.dumps({"type": "fixed", "name": "item", "size": size}))
    order = source.add(":.live:orders-value", schema='"item"', references=[reference("item")])

    schema = await Registry(source.url).schema(SchemaName(IdKind.GUID, order["guid"]))

    assert json.loads(schema.text)["size"] == 2


async def test_metadata_and_rules_arrive(registries):
    source, target = registries
    contract = {"metadata": {"tags": {"Order.card": ["PII"]}}, "ruleSet": RULES}
    order = source.add("orders-value", schema="order", **contract)

    await mirrored(source.url, target.url, NewRecord(None, framed(order)))

    assert contract.items() <= target.schemas[0].items()


async def test_the_source_s_version_is_left_out_of_the_metadata(registries):
    source, target = registries
    source.add("orders-value", schema="never mirrored")
    metadata = {"properties": {VERSION: "2", "owner": "sales"}}
    record = NewRecord(None, framed(source.add("orders-value", schema="order", metadata=metadata)))

    for _ in range(2):  # as after a restart
        await mirrored(source.url, target.url, record)

    assert [each["metadata"] for each in target.schemas] == [{"properties": {"owner": "sales"}}]


async def test_guids_in_headers_become_the_target_s(registries):
    source, target = registries
    source.add("orders-value", schema="has the id that the value seems to begin with")
    source.add("item", schema="item")
    order = source.add("orders-value", schema="order", references=[reference("item")])
    key = source.add("orders-key", schema="key")
    headers = (("trace", None), guid_header(order), guid_header(key, "__key_schema_id"))

    by_guid, by_id, mixed = await mirrored(
        source.url,
        target.url,
        NewRecord(LOOKS_FRAMED, LOOKS_FRAMED, headers),
        NewRecord(None, b"x", (("__value_schema_id", framed(order)), ("other", framed(order)))),
        NewRecord(framed(key), None, (guid_header(order),)),
    )

    copies = {(each["subject"], each["id"]): each for each in target.schemas}
    order_copy = next(each for each in copies.values() if each["schema"] == "order")
    assert order_copy["guid"] != order["guid"]
    assert by_guid.headers == (headers[0], guid_header(order_copy), headers[2])
    assert (by_guid.key, by_guid.value) == (LOOKS_FRAMED, LOOKS_FRAMED)
    assert ("east.orders-value", int.from_bytes(by_id.headers[0][1][1:5])) in copies
    assert by_id.headers[1] == ("other", framed(order))
    assert ("east.orders-key", int.from_bytes(mixed.key[1:5])) in copies


@pytest.mark.parametrize(("field", "cause"), [("guid", "gives none"), ("ruleSet", "drops")])
async def test_a_target_that_cannot_hold_the_schema_is_named(registries, field, cause):
    source, target = registries
    order = source.add("orders-value", schema="order", ruleSet=RULES)
    target.hidden_fields = (field,)

    with pytest.raises(SchemaRegistryError, match=cause):
        await mirrored(source.url, target.url, NewRecord(None, b"x", (guid_header(order),)))
