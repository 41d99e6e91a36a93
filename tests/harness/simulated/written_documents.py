"""Scenarios in which every document that any reader gets is judged; each takes a seed."""

import asyncio
import copy
from unittest.mock import patch

from streams import topics
from streams.state.crdt.partition import BUCKET_COUNT
from tests.harness.events import batch
from tests.harness.reviewed_regions import avro_change
from tests.harness.sequential_writes import Via
from tests.harness.simulated.serving import ServingFederation

PAIR = ["ab"]
LINE = ["ab", "bc"]
MESH = ["ab", "bc", "ac"]
VM = {"power": "on", "disks": [{"gb": 1}], "tags": ["x", "y"]}
AMENDED = (
    {"document": VM | {"n": 50}},
    {"patch": {"/disks/-": {"gb": 2}}},
    {"patch": {"/power": "off", "/disks/7/gb": 1}},
    {"discard": {"/tags": ["x"]}, "patch": {"/n": 0}},
    {"document": None},
)


async def behind_a_forwarder(seed):
    async with ServingFederation(LINE, seed, partition_count=2) as federation:
        federation[federation.dice.choice("abc")].share([0], [1])
        async with federation.judged("abc") as load:
            load.start_writing(map(load.add_writer, "abca"))
            await federation.sleep(3)


async def kills_and_cuts(seed):
    edges = (LINE, MESH)[seed % 2]
    async with ServingFederation(edges, seed) as federation, federation.judged("abc") as load:
        load.start_writing(map(load.add_writer, "abca"))
        for _ in range(2):
            await federation.sleep(1)
            await _restart(federation, federation.dice.choice("abc"))
            federation.cut(*(edge := federation.dice.choice(edges)))
            await _restart(federation, federation.dice.choice("abc"))
            federation.heal(*edge)


async def hot_entity(seed):
    """Changes come faster than a transaction ends, so an amendment is always due."""
    async with ServingFederation(LINE, seed) as federation, federation.judged("abc") as load:
        federation.lag_s = 0.015
        writer = load.add_writer("a")
        await writer.produce([{"document": VM}])
        await load.settle()
        readers = [reader for name in "abc" for reader in load.readers(name)]
        while behind := [r for r in readers if load.judge.reached[r, writer.entity] < 100]:
            assert writer.history.last < 1_500, f"{behind} do not advance"
            await writer.produce([{"add": {"/disks/0/gb": 1}}])
            await asyncio.sleep(0.004)


async def kafka_fallback(seed):
    """No link joins `a` and `b` at first; `b` forwards to `c` what it reads from Kafka."""

    def is_copying():
        return federation["b"].node.status()["fallbacks"]["a"]["state"] == "copying"

    async with ServingFederation(LINE, seed) as federation:
        federation["a"].reads_kafka_of = ("b",)
        federation["b"].reads_kafka_of = ("a",)
        federation.cut("a", "b")
        await federation.start(*"abc")
        await federation.sleep(4)
        async with federation.judged("abc") as load:
            load.writing_regions = "ab"  # nothing brings the log of `c` to `a`
            load.start_writing(map(load.add_writer, "aab"))
            await federation.sleep(1)
            await _restart(federation, federation.dice.choice("aab"))
            await load.settle(30)
            # A restarted node first waits for its link.
            await federation.until(is_copying, 5, "fallback")
            load.start_writing(writer for writer in load.writers if not writer.is_in_doubt)
            federation.heal("a", "b")
            await federation.sleep(2)


@patch("streams.state.gossip.review_queue.HELD_BYTES_MAX", 4_000)
async def backlog(seed):
    """Producers go on while the origin has no node, and its successor is killed too.

    The backlog is more than a sender keeps in memory.
    """
    async with ServingFederation(LINE, seed) as federation:
        federation["b"].reads_kafka_of = ("a",) if seed % 2 else ()
        async with federation.judged("abc") as load:
            writers = await _written_vms(load)
            federation.kill("a")
            for writer in writers * 20:
                await writer.write(Via.KAFKA)
                await federation.sleep(0.1 if seed % 2 else 0.01)  # a fallback needs time
            await federation.start("a")
            await federation.sleep(federation.dice.uniform(0, 40 * federation.lag_s))
            federation.kill("a")
            await federation.start("a")


async def open_transactions(seed):
    async with ServingFederation(PAIR, seed) as federation, federation.judged("ab") as load:
        load.start_writing(map(load.add_writer, "aaab"))
        for _ in range(3):
            await federation.sleep(0.7)
            with federation.open_transaction(federation.dice.choice("aab")):
                await federation.sleep(federation.dice.choice((0.05, 0.5, 2)))
                if federation.dice.random() < 0.4:
                    await _restart(federation, federation.dice.choice("ab"))


async def hidden_amendments(seed):
    """Others restart and write the entities while a transaction hides only the amendments."""
    async with ServingFederation(LINE, seed) as federation, federation.judged("abc") as load:
        writers = await _written_vms(load)
        await _produce_amended(federation, load, writers, seed)
        with federation.open_transaction("a"):
            await federation.sleep(1)
            await _restart(federation, "bca"[seed % 3])
            await asyncio.gather(*(w.move(federation.dice.choice("bc")) for w in writers))
            load.start_writing(writers)
            await federation.sleep(1)
        await federation.sleep(0.5)


async def state_transfer(seed):
    """`c` joins when the logs have lost their beginning, and amendments are on their way."""
    async with (
        ServingFederation((LINE, MESH)[seed % 2], seed) as federation,
        federation.judged("ab") as load,
    ):
        writers = await _written_vms(load)
        await _expire_logs(federation, "ab")
        await _produce_amended(federation, load, writers, seed)
        with federation.open_transaction("a"):
            await federation.sleep(0.5)
            load.writing_regions = "b"
            load.start_writing([load.add_writer("b")])
            await federation.start("c")
            load.add_region("c")
            await federation.sleep(2)
            await _restart(federation, "c")
        load.writing_regions = "abc"
        load.start_writing(writers)
        await federation.sleep(1)


async def lost_origin(seed):
    """No amendment ever leaves `a`. Its changes count wholly or not at all, and others write on."""
    async with (
        ServingFederation((LINE, MESH)[seed % 2], seed) as federation,
        federation.judged("abc") as load,
    ):
        writers = await _written_vms(load)
        histories = copy.deepcopy(load.judge.histories)
        acknowledged = [writer.acknowledged for writer in writers]
        await _produce_amended(federation, load, writers, seed)
        with federation.open_transaction("a"):
            await federation.sleep(federation.dice.choice((1, 1, 4 * federation.lag_s)))
            federation.kill("a")
        load.regions.remove("a")
        await federation.sleep(5)
        have_arrived = await asyncio.gather(*(writer.read_back("b") for writer in writers))
        for writer, has_arrived, earlier in zip(writers, have_arrived, acknowledged, strict=True):
            if not has_arrived:
                load.judge.histories[writer.entity] = histories[writer.entity]
                writer.acknowledged = earlier
            await writer.move(federation.dice.choice("bc"))
            assert writer.region != "a"
        load.start_writing(writers)
        await federation.sleep(1)
        await _restart(federation, federation.dice.choice("bc"))


async def replaced_counter(seed):
    """`b` replaces a counter of `a`, and `c` hears only `a` for longer than a sweep takes."""
    async with ServingFederation(MESH, seed) as federation:
        for region in federation:
            region.configure(gossip={"enabled": False})
        async with federation.judged("abc") as load:
            writer = load.add_writer("a")
            await writer.produce([{"document": VM}, {"add": {"/n": 30}}])
            await writer.move("b")
            federation.cut("b", "c")
            await writer.produce([{"patch": {"/n": 0}}])
            await federation.sleep(1)
            if seed % 2:  # it forgets what `c` has applied
                federation.cut("a", "c")
                await _restart(federation, "a")
            await sweep(federation, "a")
            federation.heal("a", "c")
            await federation.sleep(10)
            federation.heal("b", "c")
        await federation.sleep(3)
        await sweep(federation, "a")
        await sweep(federation, "c")
        assert ("/n", "sum") not in federation["c"].node.manager.get(0).entity(writer.entity).fields


async def residency(seed):
    """`c` may not have patients, also where they share a record with other entities."""
    async with ServingFederation((LINE, MESH)[seed % 2], seed) as federation:
        for name in "ab":
            federation[name].configure(residency={"key_spaces": {"patients": ("a", "b")}})
        async with (
            federation.judged("abc") as load,
            federation.judged("ab", prefix="patients/") as patients,
        ):
            for each in (load, patients):
                each.start_writing([each.add_writer("b")])
            sharing = [patients.add_writer("a"), load.add_writer("a")]
            for _ in range(20):
                writers = federation.dice.choices(sharing, k=3)
                changes = [writer.record(writer.next_change(), Via.KAFKA) for writer in writers]
                await federation.produce(
                    "a", "mixed", batch(*(avro_change("a", c) for c in changes))
                )
                await federation.sleep(0.1)
        await federation["c"].node.snapshot()
        for topic in federation["c"].cluster.topics():
            assert "patients/" not in repr(federation["c"].records(topic)), topic


async def _written_vms(load):
    """Return a writer in `a` for each of `AMENDED`; `b` has written its VM and a counter."""
    writers = [load.add_writer("b") for _ in AMENDED]
    for writer in writers:
        await writer.produce([{"document": VM}, {"add": {"/n": 30}}])
        writer.region = "a"
    await load.settle(30)
    return writers


async def _produce_amended(federation, load, writers, seed):
    """Return at a moment when a transaction in `a` would keep the amendments from its peers.

    Mostly they are in the log by then, behind a change whose own amendment is not. So peers get
    their previews alone. With every fifth seed, no node has had a turn yet.
    """
    for writer, change in zip(writers, AMENDED, strict=True):
        await writer.produce([change])
    if seed % 5 == 4:
        return
    origin = federation["a"]
    partition = origin.node.manager.get(0)
    end = origin.cluster.offsets(topics.STATE)[0][1]
    await origin.node.manager.view.progress.until(lambda: partition.state.vector["a"] >= end, 5)
    await asyncio.sleep(1e-6)  # their transaction begins
    blocker = load.add_writer("a")
    blocker.is_in_doubt = True  # it may be lost with its origin
    await blocker.produce([{"document": VM}, AMENDED[1]])
    await origin.node.manager.view.progress.until(lambda: partition.amender.reviewed.end >= end, 5)


async def _restart(federation, name):
    """Kill a region's node before, during or after a snapshot, and start another."""
    dice = federation.dice
    node = federation[name].node
    if dice.random() < 0.7:
        node.spawn(node.snapshot())
    await federation.sleep(dice.uniform(0, 30 * federation.lag_s))
    federation.kill(name)
    await federation.sleep(dice.uniform(0.01, 0.3))
    await federation.start(name)
    await federation.sleep(dice.uniform(0.1, 1))


async def sweep(federation, name):
    """Collect all buckets at once, which takes a node a minute."""
    await federation.sleep(3)
    for bucket in range(BUCKET_COUNT):
        federation[name].node.manager.get(0).cleaner.collect(bucket)
    await federation[name].node.manager.get(0).amender.amend()
    await federation.sleep(1)


async def _expire_logs(federation, names):
    """Drop what snapshots cover, once the peers have it too."""
    positions = {name: dict(federation[name].node.manager.get(0).positions) for name in names}
    await federation.sleep(1)
    for name in names:
        await federation[name].node.snapshot()
        for topic in topics.APPLIED:
            federation[name].cluster.truncate(topic, 0, positions[name][topic])


SCENARIOS = (
    behind_a_forwarder,
    kills_and_cuts,
    hot_entity,
    kafka_fallback,
    backlog,
    open_transactions,
    hidden_amendments,
    state_transfer,
    lost_origin,
    replaced_counter,
    residency,
)
