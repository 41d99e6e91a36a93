"""`FakeClient` answers as a node does."""

import json
import random
import time
from datetime import UTC, datetime

import pytest
from dwcp_client import Client, DwcpError, FakeClient

from tests.harness.random_changes import any_change, any_value


@pytest.fixture
async def clients(node):
    async with Client(node.url) as real:
        yield real, FakeClient()


async def test_it_accepts_merge_rules_2_and_refuses_1():
    for fake in (FakeClient(), FakeClient(merge_rules=2)):
        await fake.add("vm", {"/n": 2})
        await fake.put("vm", {"n": 50})
        assert (await fake.get("vm")).document == {"n": 50}
    with pytest.raises(ValueError, match=r"remove it.*0\.9\.0"):
        FakeClient(merge_rules=1)


def any_calls(dice):
    """Return the method, arguments and options of the calls that make up a change."""
    change = any_change(dice)
    if "document" in change:
        document, options = change["document"], {"type": dice.choice(("", "vm", "rack"))}
        return [("delete", (), {}) if document is None else ("put", (document,), options)]
    for members in (*change.get("insert", {}).values(), *change.get("discard", {}).values()):
        members += [any_value(dice) for _ in range(dice.randrange(2))]
    fields, remove = change.pop("patch", {}), change.pop("remove", [])
    if dice.random() < 0.5:
        return [("patch", (fields,), {"remove": remove, **change})]
    patches = [("patch", (fields,), {"remove": remove})] if fields or remove else []
    return patches + [(method, (values,), {}) for method, values in change.items()]


async def outcome(client, entity, method, arguments, options):
    """Return the refusal, if any, and the entity as JSON, in which 1, 1.0 and true differ."""
    token = refusal = None
    try:
        token = await getattr(client, method)(entity, *arguments, **options)
    except DwcpError as error:
        refusal = error.status, error.reason
    found = await client.get(entity, token=token)
    return refusal, found and (found.type, json.dumps(found.document, sort_keys=True))


@pytest.mark.long_except("0")
@pytest.mark.parametrize("seed", range(2))
async def test_random_calls_have_the_same_results(clients, seed):
    dice = random.Random(seed)
    for entity in (f"vm-{number}" for number in range(8)):
        history = []
        for call in (call for _ in range(dice.choice((3, 30))) for call in any_calls(dice)):
            history.append(call)
            real, fake = [await outcome(client, entity, *call) for client in clients]
            assert fake == real, history
    real, fake = [{one.entity: one async for one in client.entities()} for client in clients]
    assert fake == real


async def test_one_change_has_every_operation_and_the_type(clients):
    for client in clients:
        await client.put("vm", {"power": "on", "task": "boot", "tags": ["hdd"]})
        token = await client.patch(
            "vm",
            {"/power": "off"},
            remove=["/task"],
            add={"/stops": 1},
            insert={"/tags": {"ssd"}},
            discard={"/tags": ["hdd"]},
            concurrent={"/host": "h3"},
            type="vm",
        )
        vm = await client.get("vm", token=token)
        assert vm.document == {"power": "off", "stops": 1, "tags": ["ssd"], "host": ["h3"]}
        assert vm.type == "vm"

        with pytest.raises(DwcpError, match="names no element"):
            await client.patch("vm", {"/tags/3": "x"}, add={"/stops": 1})
        token = await client.patch("vm", add={"/stops": 1})
        assert (await client.get("vm", token=token)).document["stops"] == 2


async def outcome_of_list(client, changes, **options):
    """Return the refusal, if any, and all documents."""
    token = refusal = None
    try:
        token = await client.write(changes, **options)
    except DwcpError as error:
        refusal = error.status, error.reason
    return refusal, {row.entity: row.document async for row in client.query(token=token)}


async def test_a_list_of_changes_is_checked_whole_and_repeated_safely(clients):
    count_a, count_b = ({"entity": name, "add": {"/n": 1}} for name in "ab")
    earlier = datetime.fromtimestamp(time.time() - 9, UTC)
    put_a = {"entity": "a", "document": {"disks": []}, "event_time": earlier}
    changes = [put_a, count_a, count_a, count_b]
    stored = {"a": {"disks": [], "n": 2}, "b": {"n": 1}}
    malformed = [
        [],
        [count_b] * 1_001,
        [count_b, "a"],
        [count_b, {"add": {"/n": 1}}],
        [count_b, {"entity": "a", "set": {"/n": 1}}],
        [count_b, {"entity": "a", "add": [1]}],
        [count_b, {"entity": "a", "insert": {"/tags": "ssd"}}],
        [count_b, {**count_a, "document": {}}],
    ]
    for client in clients:
        for repeated in (changes, changes, [count_b, count_a]):
            assert await outcome_of_list(client, repeated, idempotency_key="k") == (None, stored)

        other = [{"entity": "c", "document": {}}, {"entity": "a", "add": {"/n": 5}}]
        reused = await outcome_of_list(client, other, idempotency_key="k")
        assert reused == ((422, "IdempotencyKeyReused"), stored)

        misfit = [count_b, {"entity": "a", "patch": {"/disks/3": 1}}]
        assert await outcome_of_list(client, misfit) == ((409, "Conflict"), stored)
        for refused in malformed:
            assert await outcome_of_list(client, refused) == ((400, "InvalidChange"), stored)


def nested(depth):
    return {"a": nested(depth - 1)} if depth else 1


async def test_unusual_input_has_the_same_results(clients):
    calls = [
        ("discard", {"/tags": ["a"]}),
        ("put", {"map": []}),
        ("patch", {"/map/7": 1, "/map/b": 2}),
        ("put", {"n": 10**400}),
        ("put", {"n": 2**1024 - 2**970}),
        ("put", {"n": 2**1024 - 2**970 - 1}),
        ("add", {"/n": 1.5}),
        ("put", {"n": None}),
        ("insert", {"/keys": [-(10**400)]}),
        ("put", {1: (2, 3)}),
        ("put", [1]),
        ("put", {"n": float("nan")}),
        ("put", {"text": "\ud800"}),
        ("put", nested(100)),
        ("put", nested(101)),
        ("patch", {}),
        ("patch", {"power": "on"}),
        ("patch", {"/b" * 101: 1}),
        ("patch", {"/n": float("inf")}),
        ("patch", {"/": 1, "/~": 2, "/big": 1 << 70}),
        ("add", {"/big": 1}),
        ("add", {"/n": True}),
        ("add", {"/n": "1"}),
        ("add", {"/n": 1 << 54}),
        ("add", {"/n": 2.0}),
        ("insert", {"/ports": []}),
        ("insert", {"/ports": [80, 443, 22, 22]}),
    ]
    for method, argument in calls:
        real, fake = [await outcome(client, "vm", method, (argument,), {}) for client in clients]
        assert fake == real, (method, argument)
    for client in clients:
        for entity in ("", "x" * 1_025):
            with pytest.raises(DwcpError, match="1 to 1,024 bytes"):
                await client.put(entity, {})


async def test_a_conflict_is_raised_after_one_request(clients, monkeypatch):
    real, _ = clients
    await real.put("vm", {"disks": []})
    ask, requests = real._nodes._send, []
    monkeypatch.setattr(real._nodes, "_send", lambda *a, **k: requests.append(a) or ask(*a, **k))

    with pytest.raises(DwcpError, match="names no element") as refused:
        await real.patch("vm", {"/disks/3": 1})

    assert (refused.value.status, refused.value.reason, len(requests)) == (409, "Conflict", 1)
