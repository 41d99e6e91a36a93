"""What `POST /state` acknowledges is what a read with its token shows."""

import asyncio
from random import Random

import pytest

from schemas.clocks import pack_stamp
from schemas.field_writes import add_to_field, insert_member
from schemas.tokens import read_token
from streams import topics
from streams.state.admin.offset_reset import accept
from tests.harness.clocks import HOUR_MS, Clock
from tests.harness.events import patch
from tests.harness.events import put as put_event
from tests.harness.oracles.json_document import JsonDocument
from tests.harness.random_changes import any_change
from tests.harness.web_node import hear, one_node

DISKS = {"disks": [{"gb": 10}, {"gb": 20}]}


async def write(node, *changes):
    """Return the status, and the entity as the token shows it, or the reason."""
    status, body = await node.post("/state", {"changes": [{"entity": "vm", **c} for c in changes]})
    if status != 200:
        return status, body["error"]["reason"]
    return status, (await node.get(f"/state/vm?token={body['token']}"))[1].get("document")


def has_no_effect(model, change):
    return model.value is None and not model.is_deleted and change.keys() <= {"remove", "discard"}


@pytest.mark.long
@pytest.mark.parametrize("seed", range(6))
async def test_random_requests_edit_a_json_document_wholly_or_not_at_all(node, seed):
    dice, model = Random(seed), JsonDocument()
    for _ in range(40):
        changes = [any_change(dice) for _ in range(dice.choice((1, 1, 3)))]
        trial = JsonDocument(model.value, model.typed)
        trial.is_deleted = model.is_deleted
        fits = all(has_no_effect(trial, change) or trial.write(change) for change in changes)

        status, shown = await write(node, *changes)

        model = trial if fits else model
        assert (status, shown) == (200, model.value) if fits else status == 409, changes
    assert node.region.shown("vm") == model.value
    assert node.region.count(topics.DEADLETTER) == 0


@pytest.mark.parametrize(
    ("document", "change", "expected"),
    [
        (DISKS, {"patch": {"/disks/0/gb": 50}}, {"disks": [{"gb": 50}, {"gb": 20}]}),
        (DISKS, {"add": {"/disks/1/gb": 5}}, {"disks": [{"gb": 10}, {"gb": 25}]}),
        (DISKS, {"remove": ["/disks/0"]}, {"disks": [{"gb": 20}]}),
        ({"ips": [1]}, {"patch": {"/ips/-": 2}}, {"ips": [1, 2]}),
        ({"ports": {"22": 1}}, {"patch": {"/ports/80": 2}}, {"ports": {"22": 1, "80": 2}}),
        ({"tags": ["db", "x"]}, {"insert": {"/tags": ["ssd"]}}, {"tags": ["db", "ssd", "x"]}),
        ({"tags": ["db", "x"]}, {"discard": {"/tags": ["db"]}}, {"tags": ["x"]}),
        ({"starts": 0}, {"add": {"/starts": 1}}, {"starts": 1}),
    ],
)
async def test_a_patch_starts_from_the_value_that_was_put(node, document, change, expected):
    assert await write(node, {"document": document}, change) == (200, expected)
    await node.post("/state", {"entity": "other", "document": document})
    _, body = await node.post("/state", {"entity": "other", **change})
    assert (await node.read(f"/state/other?token={body['token']}"))["document"] == expected


@pytest.mark.parametrize("path", ["/disks/2/gb", "/disks/name", "/disks/01"])
async def test_a_path_that_names_no_element_stores_nothing(node, path):
    await write(node, {"document": DISKS})

    assert await write(node, {"add": {"/n": 1}}, {"patch": {path: 1}}) == (409, "Conflict")
    assert await write(node, {"patch": {"/x": 1}}) == (200, DISKS | {"x": 1})


async def test_concurrent_requests_to_one_array_all_take_effect(node):
    await write(node, {"document": {"ips": []}})

    await asyncio.gather(*(write(node, {"patch": {"/ips/-": n}}) for n in range(20)))

    assert sorted((await write(node, {"add": {"/n": 0}}))[1]["ips"]) == [*range(20)]


async def test_of_concurrent_removals_of_the_last_element_one_is_acknowledged(node):
    await write(node, {"document": {"ips": [1]}})

    results = await asyncio.gather(*(write(node, {"remove": ["/ips/0"]}) for _ in range(3)))

    assert sorted(status for status, _ in results) == [200, 409, 409]


def hold_back(node, monkeypatch, *, is_hidden):
    """Let readers of the log stop at the first record of which `is_hidden` says so."""
    cluster = node.region.cluster
    offsets = cluster.offsets

    def visible(topic):
        bounds = offsets(topic)
        for number, (start, end) in enumerate(bounds if topic == topics.STATE else ()):
            records = cluster.read_uncommitted((topic, number))
            bounds[number] = (start, next((r.offset for r in records if is_hidden(r)), end))
        return bounds

    bounds_of = cluster.bounds
    monkeypatch.setattr(cluster, "offsets", visible)
    monkeypatch.setattr(
        cluster,
        "bounds",
        lambda tp: bounds_of(tp)._replace(last_stable_offset=visible(tp[0])[tp[1]][1]),
    )


async def test_a_token_covers_an_amendment_whose_commit_marker_is_late(node, monkeypatch):
    await write(node, {"document": {"ips": []}})
    hold_back(node, monkeypatch, is_hidden=lambda record: record.key == b"vm")

    status, body = await node.post("/state", {"entity": "vm", "patch": {"/ips/-": 1}})

    (stored,) = body["stored"]
    assert status == 200
    assert read_token(body["token"])[stored["partition"]]["eu-west"] > stored["offset"] + 1


async def test_a_patch_behind_an_open_transaction_is_not_acknowledged(node, monkeypatch):
    await write(node, {"document": {"n": 1}})
    hold_back(node, monkeypatch, is_hidden=lambda record: b"/n" in (record.value or b""))

    assert await write(node, {"add": {"/n": 1}}) == (503, "OutcomeUnknown")
    assert await write(node, {"add": {"/n": 1}}) == (503, "NotYet")
    monkeypatch.undo()
    assert await write(node, {"add": {"/n": 1}}) == (200, {"n": 3})


async def test_patches_go_on_in_a_log_that_was_truncated():
    async with one_node(state={"partition_count": 1}) as node:
        for _ in range(5):
            await node.write({"entity": "vm", "document": {"ips": []}})
        await node.stop()

        node.region.cluster.cut_end(topics.STATE, 0, 0)
        await accept(node.log, "eu-west", 0, {})
        successor = await node.region.restart()

        assert (await successor.post("/state", {"entity": "vm", "patch": {"/ips/-": 1}}))[0] == 200


async def test_a_removed_set_starts_empty(node):
    await write(node, {"insert": {"/ports": [22, 23]}}, {"remove": ["/ports"]})

    assert await write(node, {"insert": {"/ports": [443]}}) == (200, {"ports": [443]})


@pytest.mark.parametrize("headers", [{}, {"Idempotency-Key": "k"}])
@pytest.mark.parametrize(
    "change",
    [{"remove": ["/x"]}, {"discard": {"/s": [1]}}, {"remove": ["/x/0"], "discard": {"/s": [1]}}],
)
async def test_a_removal_from_an_unknown_entity_does_nothing(node, change, headers):
    others = [{"entity": f"other-{number}", "add": {"/n": 1}} for number in range(8)]
    changes = [{"entity": "vm", **change}, *others]

    status, body = await node.post("/state", {"changes": changes}, headers)

    assert status == 200
    assert [place is not None for place in body["stored"]] == [True] * len(changes)
    listed = await node.lines(f"/state?token={body['token']}")
    shown = {line["entity"]: line["document"] for line in listed if "entity" in line}
    assert shown == {other["entity"]: {"n": 1} for other in others}
    assert await write(node, change) == (200, None)
    assert await write(node, change, {"patch": {"/y": 1}}) == (200, {"y": 1})
    assert node.region.count(topics.DEADLETTER) == 0


@pytest.mark.parametrize(
    ("change", "open_s", "expected"),
    [
        ({"remove": ["/s"]}, 1, {}),
        ({"remove": ["/s"]}, 6, {}),
        ({"discard": {"/s": [1]}}, 1, {"s": [2]}),
    ],
)
async def test_a_removal_finds_an_entity_that_an_open_transaction_hides(
    node, monkeypatch, change, open_s, expected
):
    hold_back(node, monkeypatch, is_hidden=lambda record: b"vm" in (record.value or b""))
    await (await node.producer.put("vm", {"s": [1, 2]}))
    removal = node.world.spawn(write(node, change))
    await asyncio.sleep(open_s)
    monkeypatch.undo()
    node.region.cluster.appended.set()

    status, answer = await removal
    if open_s > 5 and answer == "NotYet":  # nothing is stored undecided
        status, _ = await write(node, change)
    assert status == 200
    assert await write(node, {"patch": {"/n": 1}}) == (200, expected | {"n": 1})


async def test_a_removal_finds_an_entity_of_its_own_batch(node):
    changes = {"document": {"x": 1, "s": [1, 2]}}, {"remove": ["/x"]}, {"discard": {"/s": [1]}}

    assert await write(node, *changes) == (200, {"s": [2]})


async def test_the_repeat_of_a_removal_that_did_nothing_does_nothing(node):
    request = "/state", {"entity": "vm", "remove": ["/x"]}, {"Idempotency-Key": "k"}
    _, first = await node.post(*request)
    await write(node, {"document": {"x": 1}})

    _, second = await node.post(*request)

    assert second["stored"] == first["stored"]
    assert await write(node, {"patch": {"/y": 2}}) == (200, {"x": 1, "y": 2})


@pytest.mark.parametrize("is_switched", [False, True])
async def test_a_discard_is_kept_for_an_entity_that_its_writer_has_read_elsewhere(
    node, is_switched
):
    token = f"{node.manager.view.store.partition_of('vm')}.us-east.1"
    await node.write({"entity": "vm", "discard": {"/s": [1]}, "token": token})

    inserts = patch("vm", insert_member("/s", 1), insert_member("/s", 2))
    await hear(node, 0, inserts, is_switched=is_switched)

    assert node.region.shown("vm") == {"s": [2]}


async def test_a_region_adds_to_the_counter_of_one_that_has_not_switched_yet(node):
    await write(node, {"add": {"/n": 1}})
    await hear(
        node, 0, patch("vm", add_to_field("/n", 5), add_to_field("/m", 5)), is_switched=False
    )

    assert await write(node, {"add": {"/n": 1, "/m": 1}}) == (200, {"n": 7, "m": 6})


@pytest.mark.parametrize("is_switched", [False, True])
async def test_a_recreated_id_inherits_nothing(node, is_switched):
    await hear(node, 0, patch("vm", add_to_field("/restarts", 7)), is_switched=is_switched)
    await write(node, {"insert": {"/keys": ["a"]}, "add": {"/n": 1}}, {"document": None})

    assert await write(node, {"add": {"/n": 1}}) == (409, "EntityDeleted")
    assert await write(node, {"document": {"keys": ["b"]}}) == (200, {"keys": ["b"]})


@pytest.mark.parametrize(
    ("change", "expected"),
    [({"document": {}}, {}), ({"document": None}, None), ({"patch": {"/a": 2}}, {"a": 2})],
)
async def test_a_write_replaces_a_value_that_is_stamped_in_the_future(node, change, expected):
    future = put_event("vm", '{"a":1}', hybrid_timestamp=pack_stamp(Clock(HOUR_MS)()))
    await hear(node, 0, future, ago_s=-3_600)

    assert await write(node, change) == (200, expected)
