"""A posted change is decided before it is appended, on all that its writer may have seen."""

import asyncio
from random import Random

import pytest
from dwcp_client import Client, DwcpError, FakeClient, UnreviewedToken

from connectors.log import NewRecord
from schemas.field_writes import insert_member
from streams import topics
from streams.state.rules import patch_review
from tests.harness.conversions import faust_json
from tests.harness.events import patch
from tests.harness.events import put as put_event
from tests.harness.random_changes import any_change
from tests.harness.simulated.web_region import WebRegion
from tests.harness.web_node import hear, put

ADD = {"add": {"/n": 1}}


@pytest.fixture
async def region():
    async with WebRegion() as region:
        yield region


def owner(region):
    return region.owner(region.partition_of("e"))


async def post(region, change, key=None):
    headers = {"Idempotency-Key": key} if key else {}
    return await owner(region).post("/state", {"entity": "e", **change}, headers)


def token_of_first_write(region):
    return {"token": f"{region.partition_of('e')}.us-east.1"}


async def dead_letter_count(region):
    await asyncio.sleep(1)
    return region.count(topics.DEADLETTER)


def open_transaction(region):
    tp = (topics.STATE, region.partition_of("e"))
    region.cluster.open_transactions[tp] = region.cluster.bounds(tp).high_watermark


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ({"remove": ["/a/0"]}, {"remove": ["/a/0"]}),
        ({"document": None}, {"ttl_s": 9}),
        ({"document": {"n": "text"}}, ADD),
        ({"insert": {"/n": [1]}}, ADD),
        ({"discard": {"/a": [1]}}, {"patch": {"/a/0": 2}}),
        ({"patch": {"/m~": 1}}, {"patch": {"/m~0/x": 2}}),
        ({"patch": {"/a/-": "x" * 600}}, {"patch": {"/a/-": "y" * 600}}),
    ],
)
async def test_the_loser_of_a_race_appends_nothing(region, monkeypatch, first, second):
    monkeypatch.setattr(patch_review, "VALUE_BYTES_MAX", 1_000)
    await post(region, {"document": {"a": [1]}})
    region.kafka.delay_s = lambda: 0.005

    winner = region.world.spawn(post(region, first))
    await asyncio.sleep(0.005)  # it is on its way to Kafka

    assert [(await answer)[0] for answer in (post(region, second), winner)] == [409, 200]
    assert await dead_letter_count(region) == 0


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
async def test_concurrent_random_writes_leave_no_dead_letter(region, seed):
    dice = Random(seed)

    async def write():
        for _ in range(12):
            key = dice.choice([None, dice.randbytes(8).hex()])
            assert (await post(region, any_change(dice), key))[0] in (200, 409)

    await asyncio.gather(*(write() for _ in range(8)))

    assert await dead_letter_count(region) == 0


async def test_writes_that_cannot_refuse_each_other_share_records(region):
    changes = [ADD, {"patch": {"/a/-": 1}}, {"document": {"a": []}}, {"ttl_s": 9}] * 8
    await post(region, {"document": {"a": []}})
    region.kafka.delay_s = lambda: 0.005

    answers = await asyncio.gather(*(post(region, change) for change in changes))

    assert len({body["stored"][0]["offset"] for _, body in answers}) <= 4  # the first goes alone


@pytest.mark.parametrize(("open_s", "reason"), [(1, "EntityDeleted"), (8, "NotYet")])
async def test_a_patch_waits_for_what_an_open_transaction_hides(region, open_s, reason):
    open_transaction(region)
    await region.produce(put("e", None))

    adding = region.world.spawn(post(region, ADD))
    await asyncio.sleep(open_s)
    region.cluster.open_transactions.clear()

    assert (await adding)[1]["error"]["reason"] == reason
    assert await dead_letter_count(region) == 0


@pytest.mark.parametrize("headers", [{}, {"If-Match": "*"}])
async def test_a_patch_sees_an_acknowledged_record_that_is_converted(region, monkeypatch, headers):
    node = owner(region)
    monkeypatch.setattr(node.manager, "apply", lambda *_: asyncio.sleep(0))  # a slow consumer
    original = NewRecord(b"e", faust_json(document={}))
    await node.log.append(topics.STATE, region.partition_of("e"), [original])

    assert (await node.post("/state", {"entity": "e", "ttl_s": 9}, headers))[0] == 200


async def test_a_put_waits_neither_for_an_open_transaction_nor_for_the_patches_that_do(region):
    open_transaction(region)
    await post(region, {"document": {}})
    adding = region.world.spawn(post(region, ADD))
    await asyncio.sleep(1)

    assert (await post(region, {"document": {}}))[0] == 200
    assert not adding.done()


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"discard": {"/s": [2]}}, {"s": [1]}),
        ({"insert": {"/s": [3]}}, {"s": [1, 2, 3]}),
        ({"concurrent": {"/s": 3}}, {"s": [3]}),
        (ADD, {"s": [1, 2], "n": 1}),
        ({"ttl_s": 9}, {"s": [1, 2]}),
        ({"document": None}, None),
    ],
)
async def test_every_operation_waits_for_its_token(region, change, expected):
    writing = region.world.spawn(post(region, change | token_of_first_write(region)))
    await asyncio.sleep(1)
    assert not writing.done()
    await hear(owner(region), 0, put_event("e", '{"s":[1,2]}', hybrid_timestamp=None), ago_s=2)

    assert (await writing)[1].keys() == {"stored", "token"}
    assert await region.document("e") == expected


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ({"insert": {"/s": [3]}}, {"discard": {"/s": [3]}}, [1, 2]),
        ({"discard": {"/s": [1]}}, {"discard": {"/s": [2]}}, []),
        ({"concurrent": {"/s": 3}}, {"concurrent": {"/s": 4}}, [4]),
    ],
)
async def test_a_change_has_seen_the_earlier_ones_of_its_request(region, first, second, expected):
    _, answer = await post(region, {"document": {"s": [1, 2]}})
    changes = [{"entity": "e", **change} for change in (first, second)]

    await owner(region).post("/state", {"changes": changes, "token": answer["token"]})

    assert await region.document("e") == {"s": expected}


async def test_a_batch_whose_token_is_not_met_stores_nothing_at_any_node(region):
    body = {"changes": [{"entity": name, "patch": {"/n": 1}} for name in "abcdefgh"]}

    _, answer = await region.nodes[0].post("/state", body | token_of_first_write(region))

    assert answer["error"]["reason"] == "NotYet"
    assert await region.nodes[0].lines("/state") == []


@pytest.mark.parametrize(("change", "headers"), [({"ttl_s": 9}, {}), (ADD, {"If-None-Match": "*"})])
async def test_no_refusal_or_condition_rests_on_less_than_the_token(region, change, headers):
    body = {"entity": "e"} | change | token_of_first_write(region)

    _, answer = await owner(region).post("/state", body, headers)

    assert answer["error"]["reason"] == "NotYet"
    assert await region.document("e") is None


async def test_a_discard_during_a_cut_reaches_an_array_that_arrives_later(region):
    await post(region, {"discard": {"/s": [2]}} | token_of_first_write(region))
    await hear(owner(region), 0, put_event("e", '{"s":[1,2]}', hybrid_timestamp=None), ago_s=9)
    assert await region.document("e") == {"s": [1]}

    await post(region, {"patch": {"/s": [2]}})
    assert await region.document("e") == {"s": [2]}


@pytest.mark.long
async def test_counters_and_sets_go_on_during_a_cut(region):
    token = token_of_first_write(region)
    node = region.other(region.partition_of("e"))
    _, first = await node.post("/state", {"entity": "e", "discard": {"/s": [1]}} | token)
    async with asyncio.timeout(1):  # only the first one waits
        _, second = await post(region, ADD | token)
    await hear(owner(region), 0, patch("e", insert_member("/s", 1), insert_member("/s", 2)))

    assert first["unreviewed"] == second["unreviewed"] == [0]
    assert await region.document("e") == {"n": 1, "s": [2]}


@pytest.mark.parametrize("asked", [0, 1])
async def test_the_answer_names_the_changes_that_no_owner_has_checked(region, asked):
    names = "abcdefgh"
    lost = region.partition_of("e")
    await owner(region).manager.release(lost)

    changes = [{"entity": name, **ADD} for name in names]
    status, body = await region.nodes[asked].post("/state", {"changes": changes})

    assert status == 200
    assert [names[index] for index in body["unreviewed"]] == [
        name for name in names if region.partition_of(name) == lost
    ]


async def test_the_python_client_tells_an_unreviewed_write(region):
    async with Client(owner(region).url, retry_s=0) as client:
        assert type(await client.add("e", {"/n": 1})) is str
        await owner(region).manager.release(region.partition_of("e"))
        assert isinstance(await client.add("e", {"/n": 1}), UnreviewedToken)


@pytest.mark.parametrize("is_fake", [False, True])
async def test_a_heartbeat_changes_the_etag_but_not_the_content_etag(region, is_fake):
    async with FakeClient() if is_fake else Client(owner(region).url) as client:

        async def assert_outdated(etag):
            with pytest.raises(DwcpError) as refusal:
                await client.delete("e", if_match=etag)
            assert refusal.value.reason == "PreconditionFailed"

        await client.put("e", {}, ttl_s=9)
        read = await client.get("e")
        await client.renew("e", 9)
        await assert_outdated(read.etag)
        await client.add("e", {"/n": 1}, if_match=read.content_etag)
        await assert_outdated(read.content_etag)
        read = await client.get("e")
        await client.renew("e", 8)
        await assert_outdated(read.content_etag)


@pytest.mark.parametrize("route", ["/state", "/watch"])
async def test_a_misspelt_filter_is_refused(node, route):
    for name, meant in (("filter", "where"), ("typ", "type"), ("Prefix", "prefix")):
        async with node.client.get(f"{route}?{name}=x") as answer:
            assert answer.status == 400
            assert (await answer.json())["error"]["message"].endswith(f"write {meant}")
    assert await node.lines("/state?filter=&pretty=1&time=5") == []
