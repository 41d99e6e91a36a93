"""A write with a key counts once, and a condition loses no update, whoever owns the entity."""

import asyncio
import random

import pytest

from dwcp.client.http import NodeAccess
from dwcp.client.writes import write_changes
from schemas.errors import NodeError, OutcomeUnknownError
from schemas.field_writes import add_to_field
from streams import topics
from streams.state.admin.offset_reset import accept
from streams.state.partitions.appending.log_writer import OwnLogWriter
from streams.state.snapshots import receipts
from streams.state.writes.requests import Guards
from tests.harness.asking import increment
from tests.harness.events import patch
from tests.harness.memory_region import in_background
from tests.harness.simulated.web_region import WebRegion
from tests.harness.web_node import hear, put

KEY = {"Idempotency-Key": "k"}
ABSENT = {"If-None-Match": "*"}
NAMES = "abcdefgh"


def add(entity="e"):
    return {"entity": entity, "add": {"/n": 1}}


@pytest.fixture
async def region():
    async with WebRegion() as region:
        yield region


def before_next_append(monkeypatch, action):
    """Let something happen between an owner's decision and its append."""
    append = OwnLogWriter.append_fenced

    async def delayed(log_writer, records):
        monkeypatch.setattr(OwnLogWriter, "append_fenced", append)
        await action()
        return await append(log_writer, records)

    monkeypatch.setattr(OwnLogWriter, "append_fenced", delayed)


async def unchanged(node, entity="e"):
    await asyncio.sleep(0.1)
    async with node.client.get(f"/state/{entity}") as answer:
        assert answer.headers["ETag"] == (await answer.json())["etag"]
        return {"If-Match": answer.headers["ETag"]}


@pytest.mark.long
@pytest.mark.parametrize("with_snapshot", [False, True])
async def test_a_repeat_gets_the_first_answer_from_any_owner(region, with_snapshot):
    large = [put("e", {"text": "x" * 50_000})] * 3  # they need several records
    body = {"changes": [*large, *map(add, NAMES * 2)]}
    answers = await asyncio.gather(*(node.post("/state", body, KEY) for node in region.nodes * 2))
    for partition in (0, 1, 2, 3, 0):
        await region.move(partition, with_snapshot=with_snapshot)
        token = answers[-1][1]["token"]
        answers.append(await region.nodes[0].post(f"/state?token={token}", body, KEY))

    assert [(s, answer["stored"]) for s, answer in answers] == [(200, answers[0][1]["stored"])] * 9
    assert {(await region.document(name))["n"] for name in NAMES} == {2}


def stall_consumer(monkeypatch, node):
    monkeypatch.setattr(node.manager, "apply", lambda *_: asyncio.sleep(0))


async def test_a_repeat_finds_an_original_that_is_under_way_or_not_applied(region, monkeypatch):
    node = region.owner(region.partition_of("e"))
    stall_consumer(monkeypatch, node)
    before_next_append(monkeypatch, lambda: asyncio.sleep(1))

    answers = await asyncio.gather(*(node.post("/state", put("e", {}), KEY) for _ in range(2)))

    assert answers[0][1]["stored"] == answers[1][1]["stored"] != [None]


async def test_a_zombie_does_not_refuse_what_its_successor_has_stored(region, monkeypatch):
    zombie = region.owner(partition := region.partition_of("e"))
    await zombie.post("/state", put("e", {"disks": [1]}), ABSENT)
    stall_consumer(monkeypatch, zombie)
    await region.move(partition, leaves_zombie=True)
    change, nodes = {"entity": "e", "remove": ["/disks/0"]}, (region.owner(partition), zombie)

    (_, first), (status, repeat) = [await node.post("/state", change, KEY) for node in nodes]

    assert status == 503 or repeat["stored"] == first["stored"] != [None]
    assert await region.document("e") == {"disks": []}


async def test_only_a_stored_request_uses_up_its_key(region):
    node = region.nodes[0]
    assert (await node.post("/state?dry_run=true", put("e", {}), KEY))[0] == 200
    assert (await node.post("/state", put("e", {}), KEY | {"If-Match": "*"}))[0] == 412
    for _ in range(2):
        assert (await node.post("/state", add(), KEY | ABSENT))[0] == 200
    status, body = await node.post("/state", put("e", {"n": 9}), KEY)

    assert (status, body["error"]["reason"]) == (422, "IdempotencyKeyReused")
    assert await region.document("e") == {"n": 1}


@pytest.mark.parametrize(("headers", "repeat_status"), [(KEY, 200), (ABSENT, 412)])
async def test_a_zombie_cannot_store_what_it_has_decided(
    region, monkeypatch, headers, repeat_status
):
    partition = region.partition_of("e")

    async def overtake():
        await region.move(partition, leaves_zombie=True)
        assert (await region.owner(partition).post("/state", add(), headers))[0] == 200

    before_next_append(monkeypatch, overtake)
    assert (await region.owner(partition).post("/state", add(), headers))[0] == 503
    assert (await region.owner(partition).post("/state", add(), headers))[0] == repeat_status
    assert await region.document("e") == {"n": 1}


async def test_the_repeat_of_a_change_that_lost_a_race_fails_too(monkeypatch):
    async with WebRegion() as region:
        before_next_append(monkeypatch, lambda: region.produce(put("e", None)))
        for with_snapshot in (False, True, False):
            status, body = await region.nodes[0].post("/state", add(), KEY)
            assert (status, body["error"]["reason"]) == (409, "EntityDeleted")
            await region.move(region.partition_of("e"), with_snapshot=with_snapshot)


@pytest.mark.long
async def test_keys_are_kept_for_the_window_in_bounded_space(region, monkeypatch):
    monkeypatch.setattr(receipts, "WINDOW_S", 10)
    monkeypatch.setattr(receipts, "RECEIPTS_MAX", 1)
    node, partition = region.nodes[0], region.partition_of("e")
    for count in range(1, 5):
        for wait_s in (9, 5):
            assert (await node.post("/state", add(), KEY))[0] == 200
            assert (await node.post("/state", add(), {"Idempotency-Key": "more"}))[0] == 503
            assert await region.document("e") == {"n": count}
            await region.move(partition, with_snapshot=True)
            await asyncio.sleep(wait_s)
    keys = {record.key for record in node.region.stored(topics.SNAPSHOTS, partition)}

    assert sum(key.startswith(receipts.PAGE_PREFIX) for key in keys) == 1


async def test_a_write_that_kafka_has_lost_is_stored_by_its_repeat():
    async with WebRegion() as region:
        node = region.owner(partition := region.partition_of("e"))
        await node.manager.get(partition).snapshot()
        _, first = await node.post("/state", add(), KEY)
        node.manager.get(partition).amender.note_progress()  # stores the receipt
        await asyncio.sleep(0.1)
        region.kill()
    region.cluster.cut_end(topics.STATE, partition, first["stored"][0]["offset"])
    await accept(node.log, "eu-west", partition, {})

    async with WebRegion(cluster=region.cluster) as region:
        assert (await region.nodes[0].post("/state", add(), KEY))[0] == 200
        assert await region.document("e") == {"n": 1}


async def test_of_many_creators_one_succeeds(region):
    for _ in range(2):
        creations = [
            region.nodes[n % 2].post("/state", put("e", {"by": n}), ABSENT) for n in range(8)
        ]
        statuses = [status for status, _ in await asyncio.gather(*creations)]
        assert sorted(statuses) == [200, *[412] * 7]
        assert await region.document("e") == {"by": statuses.index(200)}
        await region.produce(put("e", None))


async def test_an_expired_entity_is_absent_and_is_created_anew():
    async with WebRegion() as region:
        node = region.nodes[0]
        await node.post("/state", add() | {"ttl_s": 2})
        condition = await unchanged(node)
        await asyncio.sleep(3)
        assert (await node.post("/state", add(), condition))[0] == 412
        assert (await node.post("/state", add(), ABSENT))[0] == 409
        assert (await node.post("/state", put("e", {}), ABSENT))[0] == 200
        await asyncio.sleep(3)
        assert await region.document("e") == {}


@pytest.mark.long
async def test_an_etag_outlasts_its_owner_but_no_change(region):
    node, partition = region.nodes[0], region.partition_of("e")
    await node.post("/state", put("e", {"a": 1, "b": [1]}))
    for change in (
        add(),
        {"remove": ["/a"]},
        {"patch": {"/b/0": 2}},
        {"insert": {"/s": [1]}},
        add(),
    ):
        condition = await unchanged(node)
        await region.move(partition, with_snapshot=True)
        for status in (200, 412):
            assert (await node.post("/state", {"entity": "e"} | change, condition))[0] == status
    condition = await unchanged(node)
    older = patch("e", add_to_field("/m", 1), hybrid_timestamp=None)
    await hear(region.owner(partition), 0, older, ago_s=60)

    assert (await node.post("/state", add(), condition))[0] == 412


async def test_a_plain_write_does_not_slip_between_a_check_and_its_append(region, monkeypatch):
    node, plain = region.nodes[0], []

    async def write_plainly():
        plain.append(asyncio.ensure_future(node.post("/state", put("e", {"by": "plain"}))))
        await asyncio.sleep(1)

    before_next_append(monkeypatch, write_plainly)
    assert (await node.post("/state", put("e", {"by": "creator"}), ABSENT))[0] == 200
    assert (await plain[0])[0] == 200
    assert await region.document("e") == {"by": "plain"}


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
async def test_retrying_clients_count_exactly_through_moves_and_lost_answers(
    region, monkeypatch, seed
):
    dice, append = random.Random(seed), OwnLogWriter.append_fenced

    async def unreliably(log_writer, records):
        await asyncio.sleep(dice.random() / 5)
        offsets = await append(log_writer, records)
        if dice.random() < 0.2:
            raise OutcomeUnknownError("the answer was lost")
        return offsets

    async def move():
        while True:
            await asyncio.sleep(dice.random())
            await region.move(dice.randrange(4), with_snapshot=dice.random() < 0.5)

    async def client(node):
        for _ in range(5):
            await write_changes(node.url, list(map(add, NAMES)), NodeAccess())
            await increment(node.url, "register")

    monkeypatch.setattr(OwnLogWriter, "append_fenced", unreliably)
    await region.produce(put("register", {"n": 0}))
    async with in_background(move()):
        await asyncio.gather(*map(client, region.nodes * 2))

    assert {(await region.document(name))["n"] for name in (*NAMES, "register")} == {20}


async def test_a_write_that_loses_its_headers_gets_one_attempt_and_no_condition(
    two_nodes, monkeypatch
):
    monkeypatch.setattr("streams.web.state.writing.Guards", lambda *_: Guards())
    node = two_nodes[0]
    for guard in ({"key": "k"}, {"condition": ABSENT}):
        with pytest.raises(NodeError, match="let proxies pass it on"):
            await write_changes(node.url, [add()], NodeAccess(), **guard)
    token = (await write_changes(node.url, [add()], NodeAccess()))["token"]

    assert [line["document"] for line in await node.lines(f"/state?token={token}")] == [{"n": 1}]


BAD_GUARDS = [
    ({"Idempotency-Key": ""}, add()),
    ({"Idempotency-Key": "k" * 256}, add()),
    ({"If-Match": "abc"}, add()),
    ({"If-Match": 'W/"abc"'}, add()),
    ({"If-Match": '"",' * 2_000 + " x"}, add()),
    ({"If-None-Match": '"abc"'}, add()),
    ({"If-Match": "*"} | ABSENT, add()),
    (ABSENT, {"changes": [add(), add()]}),
    ({}, add() | {"guarded": True}),
]


async def test_a_guard_that_cannot_be_kept_is_refused(node):
    count = node.region.count(topics.STATE)
    for headers, body in BAD_GUARDS:
        status, answer = await node.post("/state", body, headers)

        assert (status, answer["error"]["message"].split()[0]) == (
            400,
            next(iter(headers), "guarded"),
        )
        assert node.region.count(topics.STATE) == count
