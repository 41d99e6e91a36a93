"""A source whose topics have no ids, as before Kafka 2.8."""

import pytest

from connectors.topic_ids import NO_TOPIC_ID
from tests.harness.simulated.mirror_regions import SOURCE


@pytest.fixture
async def old(pair):
    pair.east.topic_id = lambda _topic: NO_TOPIC_ID
    await pair.mirror("a b c")
    return pair


async def replace_topic(regions, words):
    await regions.stop()
    regions.east.recreate("t")
    regions.write(words)
    await regions.restart()


@pytest.mark.parametrize("start_offset", [0, 2, 3])
async def test_the_same_topic_goes_on_whatever_retention_has_left(old, start_offset):
    await old.stop()
    old.east.truncate(*SOURCE, start_offset)
    old.write("d")
    await old.restart()
    assert await old.verdict() == ("up", "")
    assert old.copied() == "a b c d"


@pytest.mark.parametrize(("at", "copied"), [("earliest", "v w x y z"), ("latest", "z")])
async def test_a_recreated_topic_stops_until_an_operator_decides(old, at, copied):
    await replace_topic(old, "v w x y")
    assert await old.verdict() == ("stopped", "TopicRecreated")
    assert old.copied() == "a b c"
    await old.resume(at)
    await old.restart()
    old.write("z")
    assert (await old.verdict())[0] == "up"
    assert old.copied() == f"a b c {copied}"


async def test_an_id_from_an_upgrade_is_adopted(old):
    del old.east.topic_id
    await old.restart()
    old.write("d")
    assert await old.verdict() == ("up", "")
    assert old.copied() == "a b c d"


async def test_an_id_of_another_topic_is_not(old):
    del old.east.topic_id
    await replace_topic(old, "v w x y")
    assert await old.verdict() == ("stopped", "TopicRecreated")
