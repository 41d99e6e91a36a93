"""`dwcp.merged` equals the entities, and neither versions nor documents go back."""

import json
import math
import time
from dataclasses import replace
from itertools import groupby
from unittest import mock

import pytest

from connectors.log import NewRecord, OpenTransaction, Outcome, TopicSpec, Undecided
from connectors.memory import MemoryCluster, MemoryLog
from schemas.access_errors import KafkaAccessError
from schemas.errors import ConfigError
from schemas.ids import check_region
from schemas.partitioning import partition_of
from schemas.registry import decode_event
from streams import topics
from streams.ownership.assignment import (
    CAPABILITIES,
    MERGED_TOPIC,
    MIRROR,
    Member,
    assign,
)
from streams.state.admin.offset_reset import accept
from streams.state.crdt.entity_records import entity_record, load_entity
from streams.state.crdt.merging import Buckets
from streams.state.crdt.partition import PartitionState
from streams.state.merged import publisher as merged_publisher
from streams.state.partitions.owning.maintenance import Maintenance
from streams.state.snapshots.format import MERGED_KEY, encode_bucket
from streams.web.state.merged_metrics import merged_metrics
from tests.harness.events import delete, patch, put
from tests.harness.partitions import DrivenManager
from tests.harness.simulated.merged import (
    PARTITIONS,
    REGION,
    SETTINGS,
    MergedWorld,
    aborting_shared_transactions,
    add,
)
from tests.harness.waiting import pause_s

NAMES = [f"vm-{number}" for number in range(12)]
PARTITION = partition_of("a", len(PARTITIONS))


@pytest.fixture
async def region():
    async with MergedWorld() as world:
        world[REGION].configure(state={"merged_topic": False})  # `replace_node` turns it on
        yield world[REGION]


def health(node):
    return "; ".join(problem.cause for problem in node.merged.problems())


def metric(node, name):
    return next(m.samples[0].value for m in merged_metrics(node.publishing) if m.name == name)


async def write_slowly(region, *changes):
    for change in changes:
        region.write(change)
        await pause_s(1)


async def test_every_kind_of_change_is_published(region):
    await region.restart()
    discard = {"path": "/tags", "operation": "discard", "value": "x"}
    await write_slowly(
        region,
        put("a", '{"x": 1}'),
        add("a", 2),
        patch("a", discard),
        delete("a"),
        put("a"),
        delete("never-seen"),
    )

    region.check()
    assert [document for _, document in region.seen.pop("a")] == [
        {"x": 1},
        {"x": 1, "n": 2},
        {"x": 1, "n": 2, "tags": []},
        None,
        {},
    ]
    assert region.seen == {}


async def test_changes_in_quick_succession_share_records(region):
    await region.restart()
    for _ in range(1_000):
        region.write(add("a"))
        await pause_s(0.001)
    await pause_s(0.1)

    region.check()
    assert 10 < len(region.seen["a"]) < 100


async def test_a_type_is_published_even_if_its_write_is_hidden(region):
    await region.restart()
    old_stamp = (time.time_ns() // 1_000_000 - 100) << 16
    await write_slowly(region, put("a", entity_type=""), put("a", hybrid_timestamp=old_stamp))

    assert region.table() == {"a": ("vm", {})}


async def test_it_is_filled_once_and_restarts_write_nothing(region):
    region.write(*(add(f"vm-{number}") for number in range(1_200)))
    await region.restart(is_on=False)
    assert (topics.MERGED in region.cluster.topics(), region.node.publishing) == (False, None)

    await region.restart()
    await region.node.snapshot()
    await region.restart()

    region.check()
    assert [len(records) for records in region.seen.values()] == [1] * 1_200


@pytest.mark.long
async def test_what_happened_while_it_was_off_is_made_good(region):
    region.write(put("same"), put("changed"), put("forgotten"))
    await region.restart()
    await region.restart(is_on=False)
    await write_slowly(region, add("changed"), delete("forgotten"), put("new"))
    region.kill()
    await pause_s(40 * 86_400)
    await region.restart(is_on=False)
    maintenance = Maintenance(region.node.manager)
    await maintenance.mark_time()
    await pause_s(1)
    for _ in range(64):
        maintenance.collect_garbage()
    assert region.node.manager.view.store.get("forgotten") is None
    await region.node.snapshot()

    await region.restart()

    region.check()
    assert {entity: len(records) for entity, records in region.seen.items()} == {
        "same": 1,
        "changed": 2,
        "forgotten": 2,
        "new": 1,
    }


def test_it_needs_every_node_that_holds_state():
    def is_agreed(*members):
        assignments = assign(dict(enumerate(members)), 4).values()
        return {MERGED_TOPIC in assignment.capabilities for assignment in assignments}

    on = Member("on", "", frozenset(), CAPABILITIES | {MERGED_TOPIC})
    off, old = on._replace(capabilities=CAPABILITIES), Member.decode(b"{}", "old")

    assert is_agreed(on, on) == is_agreed(on, off._replace(roles={MIRROR})) == {True}
    assert is_agreed(on, off) == is_agreed(on, old) == {False}


def test_release_0_1_0_takes_the_note_for_that_of_a_region_that_cannot_exist():
    prefix, _, name = MERGED_KEY.decode().partition("/")

    assert prefix == "origin"
    with pytest.raises(ConfigError):
        check_region("region", name)


async def test_it_waits_for_the_other_nodes_and_says_so(region):
    region.write(add("a"))
    dissenter = await region.add_dissenter()
    await region.restart()
    assert region.table() == {}
    assert "a node of the region has it off" in health(region.node)
    assert metric(region.node, "dwcp_merged_waiting_partitions") == len(PARTITIONS)

    for is_agreed in (True, False, True):
        if is_agreed:
            await dissenter.stop()
        else:
            dissenter = await region.add_dissenter()
        await region.settled()
        await pause_s(1)
        await write_slowly(region, add("a"))

    region.check()
    assert region.counts("a") == [1, 2, 3, 4]


async def test_a_successor_publishes_no_less_than_a_zombie_has(region):
    await region.restart()
    await write_slowly(region, add("a"))
    region.expel_node()
    dissenter = await region.add_dissenter()
    successor = region.replace_node()
    successor.is_folding.clear()
    await successor.ready()
    await write_slowly(region, add("a"))  # only the zombie folds it

    await dissenter.stop()
    await pause_s(10)
    successor.is_folding.set()
    await write_slowly(region, add("a"), add("a"))

    region.check()
    assert region.counts("a") == [1, 2, 3, 4]


@pytest.mark.long
async def test_a_zombie_neither_writes_nor_fences_back(region):
    await region.restart()
    zombie = region.node
    zombie.is_awake.clear()
    await write_slowly(region, add("a"))
    zombie.is_folding.clear()
    region.replace_node()
    await write_slowly(region, add("a"), add("a"))
    epochs = dict(region.cluster._epochs)

    zombie.is_awake.set()
    await pause_s(60)

    region.check()
    assert region.counts("a")[-1] == 3
    assert region.cluster._epochs == epochs


async def test_aborted_records_are_superseded_though_the_committed_ones_are_right(region):
    region.write(add("a"))
    await region.restart()
    region.node.log.aborts = 100
    region.write(add("a"), put("brief"))
    await pause_s(0.5)
    assert region.table(is_committed=False) != region.table()
    region.node.kill()
    region.write(add("a", -1), delete("brief"))

    await region.restart()

    region.check()


async def test_the_records_of_an_aborted_shared_transaction_get_new_versions(region):
    await region.restart()
    region.write(*map(add, NAMES))  # opens the shared writer
    await pause_s(1)

    with aborting_shared_transactions(region.cluster) as aborted:
        region.write(*map(add, NAMES))
        await pause_s(1)

    assert {append.topic for append in aborted} == {topics.MERGED}
    region.check()


async def test_aborted_records_are_remembered_until_all_are_superseded(region):
    names = [name for name in NAMES if partition_of(name, len(PARTITIONS)) == 0]
    await region.restart()
    region.node.log.aborts = 100
    region.write(*map(put, names))
    await pause_s(0.5)
    region.node.kill()
    region.write(*map(delete, names))

    with mock.patch.object(merged_publisher, "TRANSACTION_RECORDS", 1):
        node = region.replace_node()
        while not node.publishing or not node.publishing["written"]:
            await pause_s(0.0001)
        assert region.table(is_committed=False)
        await region.restart()

    region.check()


@pytest.mark.parametrize("loss", ["recreated", "deleted", "truncated", "emptied"])
async def test_lost_records_are_written_again_with_higher_versions(region, loss):
    region.write(add("a"))
    await region.restart()
    {
        "recreated": lambda: region.cluster.recreate(topics.MERGED),
        "deleted": lambda: region.cluster.delete(topics.MERGED),
        "truncated": lambda: region.cluster.cut_end(topics.MERGED, PARTITION, 0),
        "emptied": lambda: region.cluster.truncate(topics.MERGED, PARTITION, 99),
    }[loss]()
    await pause_s(10)
    region.check()


@pytest.mark.long_except(
    "tombstone-False", "value-True", "unknown key-*", "repeat-False", "aborted-True"
)
@pytest.mark.parametrize("is_busy", [False, True])
@pytest.mark.parametrize("kind", ["tombstone", "value", "unknown key", "repeat", "aborted"])
async def test_another_producer_s_record_is_superseded(region, kind, is_busy):
    other = next(name for name in NAMES if partition_of(name, len(PARTITIONS)) == PARTITION)
    await region.restart()
    await write_slowly(region, add("a"), add("a"))
    first = region.cluster.read_uncommitted((topics.MERGED, PARTITION))[0]
    record = {
        "value": NewRecord(b"a", b"theirs"),
        "unknown key": NewRecord(other.encode(), b"theirs"),
        "repeat": NewRecord(b"a", first.value, tuple(first.headers)),
    }.get(kind, NewRecord(b"a", None))
    offset = MemoryCluster.append(region.cluster, topics.MERGED, PARTITION, record)  # not in `seen`
    if kind == "aborted":
        region.cluster.abort((topics.MERGED, PARTITION), offset)
    busy = add("a") if kind == "unknown key" else add(other)
    await write_slowly(region, *[busy] * 3 * is_busy)
    await pause_s(2 * merged_publisher.CHECK_S)

    region.check()
    written = region.node.publishing["written"]
    await pause_s(60)
    assert region.node.publishing["written"] == written


@pytest.mark.parametrize("opening_offsets", [1, 3])
async def test_transactions_that_take_more_offsets_cause_no_rewrites(region, opening_offsets):
    region.cluster.opening_offsets = opening_offsets
    await region.restart()
    await write_slowly(region, *map(add, NAMES))
    await pause_s(30)
    assert region.node.publishing["written"] == len(NAMES)

    MemoryCluster.append(region.cluster, topics.MERGED, PARTITION, NewRecord(b"a", b"theirs"))
    await pause_s(30)

    region.check()
    assert region.node.publishing["written"] == len(NAMES) + 1


@pytest.mark.parametrize("cause", ["another producer", "keeps losing", "keeps deleting"])
async def test_repairs_show_in_health_while_they_repeat(region, cause):
    tp = (topics.MERGED, PARTITION)
    damage = {
        "another producer": lambda: MemoryCluster.append(region.cluster, *tp, NewRecord(b"a", b"")),
        "keeps losing": lambda: region.cluster.truncate(*tp, 999),
        "keeps deleting": lambda: region.cluster.recreate(topics.MERGED),
    }[cause]
    region.write(add("a"))
    await region.restart()
    shown = []
    for _ in range(3):
        damage()
        await pause_s(12)
        shown.append(cause in health(region.node))

    assert shown == [False, False, True]
    await pause_s(30)
    region.check()
    assert not health(region.node)


@pytest.mark.parametrize("has_takeover", [False, True])
async def test_a_record_in_the_wrong_partition_is_reported_and_deletes_nothing(
    region, has_takeover
):
    region.write(add("a"))
    await region.restart()
    region.cluster.append(topics.MERGED, 1 - PARTITION, NewRecord(b"a", b"theirs"))
    if has_takeover:
        await region.restart()
    await pause_s(10)

    assert [document for _, document in region.seen["a"]] == [{"n": 1}]
    assert "a key belongs in partition" in health(region.node)

    region.cluster.recreate(topics.MERGED)
    await pause_s(10)
    region.check()


@pytest.mark.parametrize("has_takeover", [False, True])
async def test_a_lost_commit_marker_is_written_again(region, has_takeover):
    await region.restart()
    await write_slowly(region, add("a"))
    region.cluster.open_transactions[topics.MERGED, PARTITION] = 0
    if has_takeover:
        await region.restart()
    await pause_s(3 * merged_publisher.CHECK_S)

    assert not region.cluster.open_transactions
    region.check()


async def test_the_entities_of_an_undecided_transaction_are_published_again(region):
    tp = (topics.MERGED, PARTITION)
    await region.restart()
    region.cluster.open_transactions[tp] = 0

    async def decide(_undecided, outcome):
        assert outcome is Outcome.ABORT
        region.cluster.abort(tp, region.cluster.open_transactions.pop(tp))

    log = region.node.log
    log.end_hanging_transactions = mock.AsyncMock(return_value={tp: 0})
    undecided = Undecided("publisher", OpenTransaction(tp, 1, 0, 0))
    log.undecided_transactions = mock.AsyncMock(return_value=[undecided])
    log.decide_transactions = decide
    await write_slowly(region, add("a"))
    await pause_s(4 * merged_publisher.CHECK_S)

    assert not region.cluster.open_transactions
    assert [*region.table()] == ["a"]
    region.check()


@pytest.mark.long
async def test_versions_need_only_one_of_topic_snapshot_and_clock(region):
    region.write(add("a"))
    await region.restart()
    for lost in ([topics.MERGED], [topics.SNAPSHOTS]):
        region.node.kill()
        region.cluster.recreate(*lost)
        region.write(add("a"))
        with mock.patch.object(merged_publisher, "time", mock.Mock(wraps=time, time_ns=lambda: 0)):
            await region.restart()
        region.check()

    region.cluster.recreate(topics.MERGED)
    region.cluster.recreate(topics.SNAPSHOTS)
    await region.restart()
    region.check()


async def test_no_version_is_used_before_it_is_reserved(region):
    with (
        mock.patch.object(merged_publisher, "time", mock.Mock(wraps=time, time_ns=lambda: 0)),
        mock.patch.multiple(merged_publisher, RESERVED_VERSIONS=3, TRANSACTION_RECORDS=2),
    ):
        await region.restart()
        await write_slowly(region, *[add("a")] * 10)
        region.cluster.recreate(topics.MERGED)
        await region.restart()

    region.check()


async def test_versions_rise_through_an_offset_reset(region):
    await region.restart()
    await write_slowly(region, add("a"), add("a"))
    await region.node.snapshot()
    region.node.kill()
    region.cluster.recreate(topics.STATE)
    for partition in PARTITIONS:
        await accept(MemoryLog(region.cluster), REGION, partition, {})

    await region.restart()
    await write_slowly(region, put("a", '{"x": 1}'))

    region.check()
    assert region.seen["a"][-1][1] == {"x": 1, "n": 2}


async def peer_state(*changes):
    """Return the partition of entity `a` in a region that has applied more."""
    peer = MergedWorld()[REGION]
    peer.write(*changes)
    manager = DrivenManager(REGION, len(PARTITIONS), MemoryLog(peer.cluster))
    await manager.recover(PARTITION)
    state = manager.view.store.partitions[PARTITION]
    return state, state.entities["a"]


@pytest.mark.parametrize("way", ["verify", "transfer"])
async def test_state_from_a_peer_is_published_once_a_kill_cannot_undo_it(region, way):
    region.write(add("a"))
    await region.restart()
    theirs, entity = await peer_state(add("a", 5))
    record = entity_record(entity, theirs.vector)
    for slot in record["merged"][0]["slots"]:
        slot["region"] = "fra"
    if way == "verify":
        state, copy = region.node.manager.view.store.partitions[PARTITION], PartitionState(0, 1)
        load_entity(copy, record)
        copy.entities["a"].reconcile(state.entities["a"])
        state.replace(copy.entities["a"])
    else:
        await region.node.manager.get(PARTITION).merge_buckets(
            Buckets({entity.bucket: [record]}, {"fra": 1}), (), time.monotonic()
        )
    await pause_s(1)
    assert region.counts("a") == [1, 6]

    await region.restart()

    region.check()
    assert region.counts("a") == [1, 6]


async def test_a_transfer_that_brings_nothing_new_writes_nothing(region):
    region.write(add("a"))
    await region.restart()
    state = region.node.manager.view.store.partitions[PARTITION]
    bucket = state.entities["a"].bucket
    _, chunk = decode_event(*encode_bucket(state, bucket))

    await region.node.manager.get(PARTITION).merge_buckets(
        Buckets({bucket: chunk["entities"]}, state.vector), (), time.monotonic()
    )
    await pause_s(1)

    assert region.counts("a") == [1]


@pytest.mark.long
async def test_merge_functions_apply_and_a_new_one_rewrites_what_it_changes(region):
    region.write(patch("a", {"path": "/v", "operation": "concurrent", "value": 3}), put("b"))
    await region.restart()
    await region.restart(merges={"vm": lambda _, values: max(values)})
    region.check()
    assert [document for _, document in region.seen["a"]] == [{"v": [3]}, {"v": 3}]
    assert len(region.seen["b"]) == 1

    await region.restart(merges={"vm": lambda _, values: set(values)})
    assert "offset 1 of dwcp.state/0 in ams is no JSON" in health(region.node)
    region.world.check()


@pytest.mark.parametrize("result", [math.nan, math.inf, {"low": [-math.inf]}])
async def test_a_merge_that_json_has_no_number_for_is_left_out(region, result):
    region.write(patch("a", {"path": "/v", "operation": "concurrent", "value": 3}))
    await region.restart()
    await region.restart(merges={"vm": lambda *_: result})

    assert region.table() == {"a": ("vm", {"v": [3]})}
    assert "offset 1 of dwcp.state/0 in ams is no JSON" in health(region.node)


async def test_a_document_that_is_too_large_holds_up_no_other(region):
    spec = topics.merged_spec(SETTINGS)
    region.cluster.create(replace(spec, settings={**spec.settings, "max.message.bytes": "1000"}))
    await region.restart()
    await write_slowly(region, put("a"), put("a", json.dumps({"x": "x" * 1_000})), *map(put, NAMES))

    assert region.table() == dict.fromkeys(["a", *NAMES], ("vm", {}))
    assert "raise max.message.bytes" in health(region.node)
    assert metric(region.node, "dwcp_merged_left_out_entities") == 1

    region.cluster.set_settings(topics.MERGED, spec.settings)
    await pause_s(10)
    region.check()


async def test_without_its_acl_state_goes_on_and_nothing_piles_up(region):
    denial = KafkaAccessError("Kafka does not allow us DESCRIBE on topic dwcp.merged")

    async def create_others(log, specs, create=MemoryLog.create_topics):
        if any(spec.name == topics.MERGED for spec in specs):
            raise denial
        return await create(log, specs)

    with mock.patch.object(MemoryLog, "create_topics", create_others):
        await region.restart()
        await write_slowly(region, *map(put, NAMES))
        assert len(region.node.documents()) == len(NAMES)
        assert await region.node.snapshot()
        assert "does not allow us" in health(region.node)
        assert not any(
            state.listeners for state in region.node.manager.view.store.partitions.values()
        )

    await pause_s(31)
    region.check()


async def test_a_write_that_hangs_shows_in_health(region):
    await region.restart()
    region.cluster.leaderless.add((topics.MERGED, PARTITION))
    await write_slowly(region, *[add("a")] * 40)
    assert region.node.documents()["a"][1] == {"n": 40}
    assert health(region.node) == f"dwcp.merged/{PARTITION} is 40 s behind"
    assert metric(region.node, "dwcp_merged_behind_seconds") == pytest.approx(40)

    region.cluster.leaderless.clear()
    await pause_s(3)
    region.check()


@pytest.mark.parametrize(
    ("partition_count", "policy", "cause"),
    [
        (2, "compact", "another application"),
        (3, "compact", "3 partitions"),
        (2, "delete", "another application"),
    ],
)
async def test_a_foreign_topic_is_left_alone(region, partition_count, policy, cause):
    region.cluster.create(TopicSpec(topics.MERGED, partition_count, 1, {"cleanup.policy": policy}))
    region.cluster.append(topics.MERGED, 0, NewRecord(b"theirs", b"value"))
    before = region.cluster.offsets(topics.MERGED)
    region.write(*map(put, NAMES))
    await region.restart()
    await pause_s(100)

    assert region.cluster.offsets(topics.MERGED) == before
    assert cause in health(region.node)
    assert "state.partition_count" not in health(region.node)


async def test_added_partitions_stay_empty_and_stop_no_publisher(region):
    await region.restart()
    region.cluster.grow(topics.MERGED, len(PARTITIONS) + 1)
    await region.restart()
    await write_slowly(region, *map(put, NAMES))

    assert (health(region.node), region.table().keys()) == ("", set(NAMES))
    assert region.cluster.offsets(topics.MERGED)[-1] == (0, 0)


def counts_after(operations):
    """Yield what a counter reads after each write. A deleted entity takes no adds."""
    count = 0
    for operation in operations:
        if operation is delete:
            count = None
        elif operation is put:
            count = count or 0
        elif count is not None:
            count += 1
        yield count


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
async def test_kills_zombies_and_aborts_at_random(region, seed):
    region.dice.seed(seed)
    dice, region.lag_s = region.dice, 0.02
    nodes, written = [region.replace_node()], {name: [] for name in NAMES}
    for _ in range(60):
        for name in dice.choices(NAMES, k=5):
            written[name].append(dice.choice([add, add, add, put, delete]))
            region.write(written[name][-1](name))
            await pause_s(dice.expovariate(10))
        node, fault = dice.choice(nodes[-3:]), dice.randrange(10)
        if fault <= 2:
            (region.node.kill, region.node.is_awake.clear, lambda: None)[fault]()
            nodes.append(region.replace_node(is_on=dice.random() < 0.75))
        elif fault == 3:
            node.is_awake.set()
        elif fault == 4:
            node.log.aborts = 2
        elif fault == 5:
            event = node.is_folding
            (event.set, event.clear)[event.is_set()]()
    region.replace_node()
    await pause_s(60)

    region.check()
    for name in region.seen:
        remaining = counts_after(written[name])  # `in` consumes it, so the order counts
        assert all(count in remaining for count, _ in groupby(region.counts(name))), name
