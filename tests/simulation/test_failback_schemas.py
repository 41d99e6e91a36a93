"""A failback's plan only reads the registries. The command registers before it fences."""

import struct

import pytest

from schemas.errors import SchemaRegistryError
from streams.mirror.registry.client import Registry
from tests.harness.simulated.lost_region import Loss
from tests.harness.waiting import pause_s


def key(schema_id, name):
    return struct.pack(">xi", schema_id) + name


@pytest.fixture
async def loss(mirrors):
    """East has stranded a new key schema, whose id means another schema in west."""
    loss = Loss(mirrors, is_direct=False)
    loss.options["schema_ids"] = True
    loss.schemas = {"east": ["old", "new"], "west": ["other"]}  # ids and versions count from 1
    loss.is_refusing = False

    class KeySchemas(Registry):
        async def _ask(self, method, path, body=None, **_):
            schemas = loss.schemas[self.url]
            match method, *path.partition("?")[0].split("/")[1:]:
                case "GET", "schemas", "ids", number, "versions":
                    return [{"subject": "t-key", "version": int(number)}]
                case "GET", "subjects", _, "versions":
                    return range(1, len(schemas) + 1)
                case "GET", "subjects", _, "versions", version:
                    return {"id": int(version), "version": 1, "schema": schemas[int(version) - 1]}
                case "POST", "subjects", _, "versions" if body["schema"] not in schemas:
                    if loss.is_refusing:
                        raise SchemaRegistryError("409 incompatible")
                    schemas.append(body["schema"])
            if body["schema"] not in schemas:
                return None
            return dict.fromkeys(("id", "version"), schemas.index(body["schema"]) + 1)

    mirrors.use_registries(KeySchemas)
    await loss.begin("", {"cleanup.policy": "compact"})
    loss.kafka["east"].write("t", [(key(1, b"a"), b"shared")])
    await pause_s(10)
    async with loss.outage():
        loss.kafka["east"].write("t", [(key(1, b"a"), b"stale"), (key(2, b"a"), b"lost")])
        await loss.fail_over()
        loss.kafka["west"].write("t", [(key(2, b"a"), b"away")])
    return loss


@pytest.mark.long
async def test_a_plan_compares_keys_and_registers_nothing(loss):
    (planned,) = (await loss.planned(stranded="replay")).report.stranded.partitions

    assert loss.schemas["west"] == ["other", "old"]
    assert not planned.has_registered_schemas
    assert (planned.rewritten_keys.count, planned.outcomes["replay"].appends) == (1, 1)


@pytest.mark.long
@pytest.mark.parametrize(("choice", "value"), [("replay", b"lost"), ("skip", None)])
async def test_appended_records_have_registered_ids(loss, choice, value):
    command = await loss.planned(stranded=choice)

    await command.run(60)

    appended = loss.regions.west.records("t")[2:]
    assert [(record.key, record.value) for record in appended] == [(key(3, b"a"), value)]
    assert (command.report.ok, command.report.proof.tables.equal) == (True, ["t/0"])


async def test_a_refused_schema_stops_the_command_before_its_first_step(loss):
    loss.is_refusing = True
    command = await loss.planned(stranded="replay")

    await command.run(60)

    assert (command.report.ok, command.report.step) == (False, None)
    assert "409 incompatible" in command.report.problems[0]
