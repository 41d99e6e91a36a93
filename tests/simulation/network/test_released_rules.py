"""Today's nodes read what 0.8.0 stored under either merge rules as it did, and go on from there.

`eu` and `us` ran without `state.merge_rules`. They wrote the cases of `record.py` as `first/`, and
erased two subjects. They took snapshots, deleted their logs, and wrote the cases as `second/`.

In `switched`, both then went to rules 2, wrote the cases as `third/`, and changed some of
`second/`. A misplaced change of `overtaken` was rerouted. Only `us` took snapshots after that.

At last the nodes were killed. Producers wrote the cases as `backlog/`, and added 100 to
`first/counter`. The answers are those of 0.8.0 after it had applied that backlog.
"""

import json

import pytest

from tests.harness.releases import NINTH
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.upgrade.record import configure_defaults, state_answers
from tests.harness.upgrade.recorded import RECORDINGS, load_cluster
from tests.harness.waiting import pause_s
from tests.harness.web_node import web_world


@pytest.fixture(params=["unswitched", "switched"])
def name(request):
    return request.param


@pytest.fixture
async def world(name):
    async with web_world(["eu", "us"], Timers.BESIDE_STATE) as world:
        configure_defaults(world)
        for region in world:
            await load_cluster(region.cluster, NINTH, f"{name}-{region.name}")
        await world.start()
        await pause_s(5)
        yield world


async def restart(world):
    for region in world:
        await region.stop()
    await world.start()
    await pause_s(5)


async def test_each_entity_reads_as_it_did_also_from_new_snapshots(world, name):
    recorded = json.loads((RECORDINGS / NINTH / f"{name}.json").read_text())
    stocks = [recorded["eu"]["entities"][f"{part}/stock"] for part in ("first", "backlog")]
    assert [one["document"]["n"] for one in stocks] == [-1, 99 if name == "switched" else -1]

    assert {region.name: await state_answers(region) for region in world} == recorded
    await restart(world)

    for region in world:
        answers = await state_answers(region)
        for one in (answers, recorded[region.name]):
            # Its version is that of an amendment only until garbage is collected, as in 0.8.0.
            one["entities"].get("third/reset", {}).pop("version", None)
        assert answers == recorded[region.name]


async def test_later_writes_act_on_what_is_read(world):
    eu, us = world
    steps = [
        ("first/stock", {"add": {"/n": -1}}, {"n": -2}),
        ("first/stock", {"document": {"n": 100}}, {"n": 100}),
        ("first/stock", {"add": {"/n": -1}}, {"n": 99}),
        ("first/counter", {"add": {"/n": 1}}, {"n": 108}),
        ("second/stock", {"patch": {"/n": 0}}, {"n": 0}),
        ("first/set", {"insert": {"/s": ["d"]}}, {"s": ["b", "c", "d"]}),
        ("first/concurrent", {"patch": {"/all": 1}}, {"all": 1, "last": "us"}),
        ("first/again", {"document": None}, None),
        ("first/again", {"document": {"owner": "eve"}}, {"owner": "eve"}),
        ("backlog/plain", {"patch": {"/a": 0}}, {"a": 0, "b": 2, "c": 3}),
    ]

    for number, (entity, change, document) in enumerate(steps):
        await (eu, us)[number % 2].produce({"entity": entity} | change)
        await pause_s(1)
        assert [await region.document(entity) for region in world] == [document] * 2, change
    await eu.node.write({"entity": "secrets/first", "patch": {"/n": 2}})
    await restart(world)

    assert await eu.document("secrets/first") == {"pin": 1, "n": 2}
    for region in world:
        for entity, document in {entity: document for entity, _, document in steps}.items():
            assert await region.document(entity) == document
        _, verdict = await region.node.post("/state/verify", {})
        assert verdict["is_equal"]
        assert (await region.node.read("/status"))["repaired"] == 0
