"""Dumps of random past times equal a model that knows only what was written, and when."""

import asyncio
import copy
import json
from random import Random

import pytest

from connectors.log import NewRecord
from connectors.timing import wall_ms
from schemas.partitioning import partition_of
from schemas.past_times import time_text
from streams.state.history import checkpoints
from streams.state.history.io import keeper
from streams.topics import STATE
from tests.harness.simulated.history import documents, dump, put, undo, write
from tests.harness.simulated.tables import sites

STEP_S = 0.2
LOAD_S = 0.6  # of a key's records in one fetch, only the last becomes a row


class Model:
    """Plain JSON documents, which get each write in the order of the writes' own times."""

    def __init__(self):
        self.writes = []

    def note(self, change, time_ms=None):
        self.writes.append((time_ms or wall_ms(), change))

    def at(self, time_ms):
        entities = {}
        for written_ms, change in sorted(self.writes, key=lambda write: write[0]):
            if written_ms <= time_ms:
                self._apply(entities, copy.deepcopy(change))
        return {name: document for name, document in entities.items() if document is not None}

    def _apply(self, entities, change):
        if "document" in change:
            entities[change["entity"]] = change["document"]
            return
        document = entities.setdefault(change["entity"], {})
        for path, value in change.get("patch", {}).items():
            if path == "/list/0":
                document["list"][0] = value
            else:
                document[path[1:]] = value
        if "add" in change:
            document["n"] = document.get("n", 0) + change["add"]["/n"]
        tags = {*document.get("tags", ()), *change.get("insert", {}).get("/tags", ())}
        if change.keys() & {"insert", "discard"}:
            document["tags"] = sorted(tags - {*change.get("discard", {}).get("/tags", ())})


def commuting_change(dice, number):
    """Return a write whose result does not depend on what its region has seen."""
    suffix = dice.randrange(3)
    return dice.choice(
        [
            put(f"a/doc-{suffix}", {"v": number}),
            put(f"a/doc-{suffix}", None),
            {"entity": f"a/fields-{suffix}", "patch": {f"/{dice.choice('xy')}": number}},
            {"entity": f"a/mixed-{suffix}", "add": {"/n": dice.randrange(1, 9)}},
            {"entity": f"a/mixed-{suffix}", "insert": {"/tags": [dice.choice("pqrs")]}},
        ]
    )


def amended_change(dice, number):
    """Return one that needs an amendment, if other regions have written its entity."""
    name = f"a/mixed-{dice.randrange(3)}"
    return dice.choice(
        [
            {"entity": name, "patch": {"/n": number}},
            {"entity": name, "discard": {"/tags": [dice.choice("pqrs")]}},
            {"entity": "a/array", "patch": {"/list/0": number}},
        ]
    )


async def take_step(dice, site, model, number, *, is_cut):
    region, kind = site.region, dice.random()
    age_ms = dice.randrange(20) * 200 + number % 90 + 5  # never that of another write
    if kind < 0.15:
        row = dice.choice([{"v": number}, {"v": number}, None])
        site.produce(key := dice.choice("jk"), row)
        model.note(put(f"orders/{key}", row))
        await asyncio.sleep(LOAD_S)
    elif kind < 0.3:
        change = put(f"a/event-{dice.randrange(2)}", {"v": number})
        model.note(change, time_ms := wall_ms() - age_ms)
        await write(region, change | {"event_time": time_text(time_ms)})
    elif kind < 0.4:  # stored, refused, and undone by an amendment
        value = json.dumps({"entity": "a/array", "add": {"/name": 1}}).encode()
        region.cluster.append(STATE, partition_of("a/array", 2), NewRecord(b"a/array", value))
    else:
        change = (amended_change if kind < 0.6 and not is_cut else commuting_change)(dice, number)
        model.note(change)
        await write(region, change)


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 12))]
)
async def test_dumps_of_past_times_equal_the_model(seed, monkeypatch):
    monkeypatch.setattr(keeper, "ROUND_S", 4)
    monkeypatch.setattr(checkpoints, "INTERVAL_MS_MIN", 8_000)
    monkeypatch.setattr(checkpoints, "LOG_BYTES_PER_BYTE", 0)
    dice, model, times_ms = Random(seed), Model(), []
    async with sites("east", "west", "north", seed=seed) as each:
        world = each[0].region.world
        await world.start()
        for site in each:
            site.create()
            await site.add()
        empty = (put(f"a/mixed-{number}", {}) for number in range(3))
        for change in (put("a/array", {"list": [0, 1], "name": "x"}), *empty):
            model.note(change)
            await write(world["east"], change)
        await asyncio.sleep(3)
        for number in range(90):
            if number == 30:
                world.cut("north", "east")
                world.cut("north", "west")
            elif number == 50:
                world["west"].kill()
                await world.start("west")
            elif number == 60:
                world.heal()
            await asyncio.sleep(12 if number == 60 else STEP_S / 2)
            await take_step(dice, dice.choice(each), model, number, is_cut=30 <= number < 60)
            await asyncio.sleep(STEP_S / 2)
            times_ms.append(wall_ms())
        await asyncio.sleep(2)

        written = [event for _, _, event in world.events if event["event"] == "checkpoint.written"]
        assert len(written) > 12, "no time is served from a later checkpoint"
        for time_ms in dice.sample(times_ms, 12):
            region = dice.choice(each).region
            found = await documents(region, f"--at {time_text(time_ms)}")
            rows = {name: found[name] for name in found if not name.startswith("dwcp.")}
            assert rows == model.at(time_ms), (region, times_ms.index(time_ms))

        time_ms, region = dice.choice(times_ms), dice.choice(each).region
        earlier = await dump(region, f"--prefix a/ --at {time_text(time_ms)}")
        await undo(region, f"--prefix '' --to {time_text(time_ms)}")
        wanted = model.at(time_ms)
        for site in each:
            assert await dump(site.region, "--prefix a/") == earlier
            await site.shows({k[7:]: wanted[k] for k in wanted if k.startswith("orders/")})
