"""DWCP's own topics are truncated or recreated under their followers."""

import contextlib

import pytest

from connectors.ciphertext.jwe import Key
from connectors.encryption import KEYS_TOPIC, Encryption
from connectors.follower import Follower
from connectors.memory import MemoryLog
from connectors.topic_ids import NO_TOPIC_ID
from schemas.errors import LogError
from streams import topics
from streams.settings_topic import SettingsView, save_settings
from tests.harness.memory_region import in_background
from tests.harness.simulated.mirror_clusters import Cluster
from tests.harness.waiting import pause_s

COPY = f"east.{KEYS_TOPIC}"
LOSSES = {
    "end cut": lambda cluster, topic: cluster.cut_end(topic, 0, 0),
    "start deleted": lambda cluster, topic: cluster.truncate(topic, 0, 1_000),
    "recreated": Cluster.recreate,
    "recreated without ids": Cluster.recreate,
}


@pytest.fixture(params=LOSSES)
def lose(request, monkeypatch):
    if "without ids" in request.param:
        monkeypatch.setattr(Cluster, "topic_id", lambda *_: NO_TOPIC_ID)
    return LOSSES[request.param]


@pytest.fixture
async def start():
    async with contextlib.AsyncExitStack() as stack:

        async def start(cluster, master="m"):
            keys = Encryption(MemoryLog(cluster), lambda: [Key(master, bytes(32))], [])
            await stack.enter_async_context(keys)
            await pause_s(1)
            return keys

        yield start


async def encrypt(keys, subjects):
    texts = {subject: await keys.encrypt(subject, b"secret") for subject in subjects}
    await pause_s(15)
    return texts


def readable(keys, texts):
    return "".join(subject for subject, text in texts.items() if keys.decrypt(subject, text))


@pytest.mark.parametrize("words", ["x", "x y", "x y z"])
@pytest.mark.parametrize("only_new", [False, True])
async def test_no_later_record_is_missed_however_far_the_log_has_regrown(lose, words, only_new):
    cluster, values = Cluster("t"), []
    cluster.write("t", "a b")

    async def note(record):
        values.append(record.value.decode())

    async with in_background(Follower(MemoryLog(cluster), "t", only_new=only_new).each(note)):
        await pause_s(60)
        assert values == ([] if only_new else ["a", "b"])
        lose(cluster, "t")
        cluster.write("t", words)
        await pause_s(15)

    assert " ".join(values).endswith(words)


async def test_a_view_of_settings_equals_the_regrown_topic(lose):
    log = MemoryLog(cluster := Cluster())
    view = SettingsView(log)
    table = view.table("")
    async with in_background(view.follow()):
        await view.save({"a": 1})
        await pause_s(1)
        lose(cluster, topics.SETTINGS)
        await save_settings(log, {"x": 1, "y": 2})
        await pause_s(15)

    assert table == {"x": 1, "y": 2}


async def test_keys_and_erasures_outlast_a_loss_and_rewrap_stores_them(lose, start):
    cluster = Cluster()
    first, second = await start(cluster), await start(cluster)
    texts = await encrypt(first, "abc")
    await first.destroy("a")
    await pause_s(1)

    lose(cluster, KEYS_TOPIC)
    await first.destroy("b")
    texts |= await encrypt(first, "uvwxyz")

    assert readable(first, texts) == readable(second, texts) == "cuvwxyz"
    assert "(keys: 1, erasures: 0): run `dwcp keys rewrap`" in second.troubles()[0]
    await second.rewrap()
    assert readable(await start(cluster), texts) == "cuvwxyz"
    assert first.troubles() == second.troubles() == []


async def test_a_key_does_not_return_when_only_its_erasure_is_cut_off(start):
    keys = await start(cluster := Cluster())
    texts = await encrypt(keys, "ab")
    await keys.destroy("a")
    await pause_s(1)

    cluster.cut_end(KEYS_TOPIC, 0, 2)
    await pause_s(15)

    assert readable(await start(cluster), texts) == "b"


async def test_nothing_new_is_encrypted_with_a_lost_key(lose, start):
    keys = await start(cluster := Cluster())
    await encrypt(keys, "a")
    lose(cluster, KEYS_TOPIC)
    await pause_s(15)

    texts = await encrypt(keys, "a")

    assert readable(await start(cluster), texts) == "a"


async def test_a_node_that_never_knew_a_lost_key_erases_it(lose, start):
    old = await start(cluster := Cluster())
    texts = await encrypt(old, "ab")
    lose(cluster, KEYS_TOPIC)
    new = await start(cluster)

    await new.destroy("a")
    await old.rewrap()
    await pause_s(1)

    assert readable(old, texts) == readable(new, texts) == "b"


async def test_an_earlier_erasure_spares_the_subjects_later_lost_key(start):
    cluster = Cluster()
    first, second = await start(cluster), await start(cluster)
    await first.destroy("a")
    texts = await encrypt(first, "a")

    cluster.cut_end(KEYS_TOPIC, 0, 1)
    await pause_s(15)

    assert readable(first, texts) == readable(second, texts) == "a"


async def test_rewrap_stores_lost_keys_whose_master_key_is_not_here(start):
    cluster = Cluster()
    texts = await encrypt(await start(cluster), "a")
    other = await start(cluster, master="other")
    cluster.recreate(KEYS_TOPIC)

    await other.rewrap()

    assert readable(await start(cluster), texts) == "a"


async def test_an_unreadable_topic_is_reported_and_known_keys_are_still_erased(start):
    keys = await start(cluster := Cluster(COPY))
    texts = await encrypt(keys, "a")
    cluster.write(COPY, "damaged")
    cluster.corrupt(COPY, 0, 0)

    with pytest.raises(LogError, match=COPY):
        await keys.destroy("a")

    assert (readable(keys, texts), f"{COPY} cannot be read" in keys.troubles()[0]) == ("", True)
    cluster.delete(COPY)
    await pause_s(15)
    assert keys.troubles() == []


@pytest.mark.parametrize(("region", "topic"), [("east", KEYS_TOPIC), ("west", COPY)])
async def test_erasures_and_keys_still_reach_another_region(lose, sessions, start, region, topic):
    sessions.source, sessions.target = (
        sessions.start(r, always=(KEYS_TOPIC,)) for r in sessions.kafka
    )
    sessions.connect()
    east, west = await start(sessions.east), await start(sessions.west)
    texts = await encrypt(east, "abc")
    assert readable(west, texts) == "abc"

    lose(sessions.kafka[region], topic)
    await east.destroy("a")
    texts |= await encrypt(east, "wxyz")
    await pause_s(30)

    assert readable(west, texts) == "bcwxyz"
    assert "a" not in readable(await start(sessions.west), texts)


async def test_a_lost_erasure_of_another_regions_key_is_written_again(lose, start):
    east, west = Cluster(), Cluster(COPY)
    texts = await encrypt(await start(east), "ab")
    for record in east.records(KEYS_TOPIC):
        west.append(COPY, 0, record)
    await (await start(west)).destroy("a")
    await pause_s(1)

    lose(west, KEYS_TOPIC)
    await pause_s(15)

    assert readable(await start(west), texts) == "b"
