"""Real nodes under faults of single requests, disks, rights and leader elections.

`FAULTS_RELEASE=COMMIT` runs the nodes of an earlier release, to see a case fail there.
"""

import contextlib
import itertools
import json
import math
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from connectors.batches.record_batch import JOINED_BYTES
from schemas.partitioning import partition_of
from tests.harness.faults.faulty_kafka import FaultyKafka
from tests.harness.faults.kafka_proxy import Action, Api
from tests.harness.mirror_regions import RegionPair, until_status
from tests.harness.oracles.mirror import Oracle, named_cause
from tests.harness.polling import eventually
from tests.harness.regions import running_regions
from tests.soak.mirror_faults.cases import (
    mirrored,
    promote,
    refused_record_is_skipped_on_request,
)

pytestmark = [
    pytest.mark.timeout(600),
    pytest.mark.long("kafka/test_kafka_protocol.py and simulation/test_log_trouble.py"),
]

STATE = "dwcp.state"
NODE_CLIENTS = ("aiokafka", "faust")  # in their client ids


@pytest.fixture(scope="module")
def regions(tmp_path_factory):
    with running_regions(
        tmp_path_factory.mktemp("regions"),
        partition_count=2,
        make_broker=lambda region: FaultyKafka(region.folder),
        release=os.environ.get("FAULTS_RELEASE"),
    ) as cluster:
        yield RegionPair(cluster)


@pytest.fixture(scope="module")
def source(regions):
    return regions.source.broker


@pytest.fixture(scope="module")
def target(regions):
    return regions.target.broker


def numbered(prefix, count):
    return [f"{prefix}-{number}".encode() for number in range(count)]


def until_cause(regions, topic, text):
    until_status(regions, topic, lambda row: text in named_cause(row, 0), text)


def test_a_late_end_txn_does_not_commit_half_of_the_next_transaction(regions, target):
    oracle = mirrored(regions, "late", [b"first"])
    with target.proxy.fault(Api.END_TXN, Action.HOLD, oracle.copy) as held:
        regions.source.kafka.write("late", [b"second"])
        oracle.until_equal()
    # No two of these batches fit into one, so each takes a Produce request.
    backlog = [value.ljust(JOINED_BYTES // 2) for value in numbered("n", 6)]
    # An open transaction holds the backlog back, so that it arrives all at once.
    with target.proxy.fault(Api.PRODUCE, Action.RELEASE, oracle.copy, skip=2) as released:
        with regions.source.kafka.transaction("late", [b"third"]):
            regions.source.kafka.write("late", backlog, 0, {"batch.num.messages": 1})
        oracle.until_equal()
    assert held.hits == released.hits == 1


@pytest.mark.parametrize("action", [Action.CUT, Action.CUT_RESPONSE, Action.HOLD])
def test_each_request_of_a_transaction_may_go_unanswered(regions, target, action):
    oracle = mirrored(regions, action.name, [b"first"])
    with contextlib.ExitStack() as stack:
        faults = [
            stack.enter_context(target.proxy.fault(api, action, oracle.copy))
            for api in (Api.ADD_PARTITIONS_TO_TXN, Api.PRODUCE, Api.END_TXN)
        ]
        stack.enter_context(target.proxy.fault(Api.INIT_PRODUCER_ID, action, "mirror"))
        regions.source.kafka.write(oracle.topic, numbered("during", 10))
        oracle.until_equal()
        with target.proxy.fault(Api.PRODUCE, Action.RELEASE, oracle.copy):
            regions.source.kafka.write(oracle.topic, numbered("after", 10))
            oracle.until_equal()
    assert [fault.hits for fault in faults] == [1, 1, 1]


def test_a_refused_record_is_named_although_the_first_response_is_lost(regions, target):
    copy = f"{regions.source.name}.refused"
    with target.proxy.fault(Api.PRODUCE, Action.CUT_RESPONSE, copy) as cut:
        refused_record_is_skipped_on_request(regions, "refused")
    assert cut.hits == 1


def test_a_backlog_of_one_record_batches_drains_without_an_abort(regions, target):
    regions.source.kafka.create("singles")
    regions.source.kafka.write("singles", numbered("n", 600), 0, {"batch.num.messages": 1})
    oracle = Oracle(regions.source, regions.target, "singles")
    with target.proxy.fault(Api.PRODUCE, Action.DELAY, oracle.copy, times=math.inf, delay_s=0.03):
        regions.mirror("add", "singles")
        oracle.until_equal()
    assert len(regions.target.kafka.read(oracle.copy, committed=False)[0]) == 600


@pytest.mark.parametrize("codec", ["lz4", "gzip"])
def test_a_flipped_bit_stops_its_partition_after_the_records_before_it(regions, source, codec):
    kafka, copy = regions.source.kafka, f"{regions.source.name}.{codec}"
    kafka.create(codec)
    kafka.write(codec, [b"before"])
    kafka.write(codec, [b"x" * 500 + b"amount=1000, currency=EUR"], 0, {"compression.type": codec})
    source.flip_bit(codec, source.segment(codec).stat().st_size - 20)
    kafka.write(codec, [b"after"])

    regions.mirror("add", codec)

    assert eventually(lambda: regions.target.kafka.values(copy), "a record") == [b"before"]
    until_cause(regions, codec, "offsets 1 to 1 is corrupt")
    regions.mirror("resume", codec, at="next")
    eventually(lambda: regions.target.kafka.values(copy) == [b"before", b"after"], "the rest")


def test_a_missing_right_costs_only_its_topic(regions, source, target):
    source.deny("DESCRIBE_CONFIGS", "p.secret")
    target.deny("WRITE", f"{regions.source.name}.p.locked")
    for topic in ("p.secret", "p.locked", "p.good"):
        regions.source.kafka.create(topic)
        regions.source.kafka.write(topic, [b"record"])

    regions.mirror("add", "p.*")

    try:
        Oracle(regions.source, regions.target, "p.good").until_equal()
        until_status(regions, "p.secret", lambda row: "DESCRIBE_CONFIGS" in row["reason"], "cause")
        until_cause(regions, "p.locked", "WRITE")
    finally:
        regions.mirror("remove", "p.*")


def write_state(regions, prefix, count):
    """Write to partition 0 of the source's state, and return the last entity's name."""
    names = (name.decode() for name in numbered(prefix, 10 * count))
    names = [name for name in names if partition_of(name, 2) == 0][:count]
    changes = [
        (name.encode(), json.dumps({"entity": name, "document": {}}).encode()) for name in names
    ]
    regions.source.kafka.write(STATE, changes)
    return names[-1]


@pytest.fixture(scope="module")
def elections(regions, source, target):
    """Each log loses records that were seen, and grows past them before the nodes fetch again.

    The mirrored topics use partition 0, like the state that stops here: these tests come last.
    """
    at_source = mirrored(regions, "elected", numbered("kept", 100))
    at_target = mirrored(regions, "copied", numbered("kept", 100))
    moved = mirrored(regions, "moved", [b"a"], same_name=True)

    def elect_at_target():
        with target.losing_writes(at_target.copy):
            regions.source.kafka.write("copied", numbered("lost", 100))
            at_target.until_equal()
        target.elect_uncleanly(at_target.copy)
        regions.source.kafka.write("copied", numbered("new", 300))

    with ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
        electing = pool.submit(elect_at_target)
        with source.losing_writes("elected", "moved", STATE):
            # Aborted offsets put the position far beyond the end of the mirror topic.
            with regions.source.kafka.transaction("moved", numbered("aborted", 13), commit=False):
                pass
            regions.source.kafka.write("moved", [b"b", b"c"])
            moved.until_equal()
            assert regions.mirror("promote", "moved", force=True)["promoted"]
            regions.source.kafka.write("elected", numbered("lost", 100))
            entity = write_state(regions, "lost", 10)
            at_source.until_equal()
            eventually(lambda: regions.source.has_entity(entity), "applied state")
            electing.result()
        for api, client in itertools.product((Api.FETCH, Api.LIST_OFFSETS), NODE_CLIENTS):
            stack.enter_context(source.proxy.fault(api, Action.CUT, client, times=math.inf))
        source.elect_uncleanly("elected", "moved", STATE)
        regions.source.kafka.write("elected", numbered("new", 300))
        write_state(regions, "new", 300)
    return at_source, at_target


def test_an_unclean_election_at_the_source_stops_the_partition(regions, elections):
    oracle = elections[0]
    assert oracle.check()
    until_cause(regions, oracle.topic, "from offset 100 on")
    assert regions.target.kafka.values(oracle.copy) == numbered("kept", 100) + numbered("lost", 100)


def test_an_unclean_election_at_the_target_is_repaired_or_named(regions, elections):
    oracle = elections[1]
    oracle.check()

    def is_settled(row):
        return "unclean" in named_cause(row, 0) or not oracle.differences()

    until_status(regions, oracle.topic, is_settled, "an equal copy or the cause")


@pytest.mark.usefixtures("elections")
def test_a_topic_moves_back_to_a_home_that_lost_the_end_of_its_log(regions):
    home, standby = regions.source, regions.target
    assert home.kafka.values("moved") == [b"a"]
    standby.kafka.write("moved", [b"x"])
    assert home.mirror("reverse", "moved")["reversed"]
    Oracle(standby, home, "moved", "moved").until_equal()

    promote(home, "moved")
    home.kafka.write("moved", [b"y"])
    assert standby.mirror("reverse", "moved")["reversed"]

    assert not Oracle(home, standby, "moved", "moved").check()
    assert standby.kafka.values("moved") == [b"a", b"b", b"c", b"x", b"y"]


@pytest.mark.usefixtures("elections")
def test_an_unclean_election_stops_a_partition_of_state(regions):
    eventually(lambda: "LogTruncated" in state_troubles(regions.source), "the trouble")


@pytest.mark.usefixtures("elections")
def test_topics_are_mirrored_while_a_partition_of_state_is_stopped(regions):
    eventually(lambda: "LogTruncated" in state_troubles(regions.source), "the trouble")

    oracle = mirrored(regions, "beside-state", numbered("n", 10))

    assert regions.target.kafka.values(oracle.copy) == numbered("n", 10)


def state_troubles(region):
    return json.dumps(region.ask("/status")["ownership"]["troubles"])


def test_a_flipped_bit_stops_a_partition_of_state_and_not_the_node(regions, target):
    with target.proxy.fault(Api.FETCH, Action.CUT_RESPONSE, "faust", times=math.inf) as cut:
        eventually(lambda: cut.hits, "the end of the fetch in flight")
        regions.target.kafka.write(STATE, [b"amount=1000"])
        target.flip_bit(STATE, target.segment(STATE).read_bytes().index(b"amount=1000"))
    eventually(lambda: "CorruptLog" in state_troubles(regions.target), "the trouble")
