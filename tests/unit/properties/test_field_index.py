"""An index files an entity under each value that a reader sees, however that was written."""

import json
import random

import pytest

from schemas.patching import Missing
from streams.state.queries.field_index import FieldIndex
from streams.state.queries.filters import Equality, resolve
from streams.state.queries.id_order import IdOrder
from tests.harness.random_changes import any_change
from tests.harness.reviewed_regions import ENTITY, World

PATHS = [["/a", "/b"], ["/a", "/a/b", "/c"], ["/a/b", "/b/x~1~0"], ["/a/0", "/b"]]


def assert_filed(index, paths, document):
    index.begin_update()
    assert not index.step()
    for path in paths:
        if (value := resolve(document, path)) is not Missing.ABSENT:
            assert list(index.candidates(Equality(path, value))) == [ENTITY], (path, document)


@pytest.mark.parametrize("paths", PATHS)
@pytest.mark.parametrize("seed", range(10))
def test_through_concurrent_changes_the_switch_and_transfers(paths, seed):
    here, there = world = World("a", "b", merge_rules=1)
    dice, index = random.Random(seed), FieldIndex(here.state, paths, {})
    here.switch()
    for turn in range(80):
        world.now_ms += 1
        if turn == 30:
            there.switch()
        dice.choice((here, there)).write(any_change(dice))
        here.settle()
        (here.take_state if turn % 9 == 0 else here.receive)(there)
        assert_filed(index, paths, here.read())


@pytest.mark.parametrize(
    "text",
    [
        '{ "a" :\n-1.5E+2 }',
        '{"\\u0061": "\\u0062"}',
        '{"b": {"a": 1}, "a": 2}',
        '{"a": 1, "a": 2}',
        '{"b": ["a", ":x"], "a": ""}',
        '{"a": 123456789012345678901234567890}',
        '{"a": {"x": 1, "y": [null]}}',
    ],
)
def test_a_stock_producer_s_spelling(text):
    (region,) = world = World("a")
    region.write({"document": {}}, document=text)
    world.sync()

    assert_filed(FieldIndex(region.state, ["/a"], {}), ["/a"], json.loads(text))


def test_the_order_of_ids_follows_new_and_collected_entities():
    (region,) = world = World("a")
    order, expected = IdOrder(region.state), []
    for turn in range(3):
        for name in (f"{n}-{turn}" for n in range(200)):
            region.write({"entity": name, "document": {} if turn else None})
            expected.append(name)
        world.sync()
        runs = [order.ids(bucket)[0] for bucket in range(64)]
        assert runs == list(map(sorted, runs))
        assert sorted(name for run in runs for name in run) == sorted(expected)
        world.wait(15)
        region.collect()
        expected = expected if turn else []
