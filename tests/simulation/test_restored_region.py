"""A region's Kafka is restored from a disk backup, and takes writes before its links return."""

import copy
import json

import pytest

from connectors.log import NewRecord
from connectors.memory import MemoryLog
from connectors.producer import ProducerSettings, StateProducer
from schemas.errors import ConfigError
from schemas.log_trouble import LogStoppedError
from streams import topics
from streams.security.io.lease import NOTICE_S
from streams.state.admin.offset_reset import accept
from streams.state.admin.salvage import salvage
from tests.harness.partitions import DrivenManager
from tests.harness.simulated.topology import federate, simulated

REMEDY = "dwcp topics salvage"


async def started(edges, **settings):
    federation = await federate(edges, partition_count=1)
    federation["a"].configure(**settings)
    await federation.start()
    await federation.sleep(2)
    return federation


async def write(region, *changes):
    """Append changes as JSON, one record each."""
    records = [NewRecord(None, json.dumps({"entity": "vm/1"} | c).encode()) for c in changes]
    await MemoryLog(region.cluster).append(topics.STATE, 0, records)


async def add(region, count):
    await write(region, *[{"add": {"/n": 1}}] * count)


def shown(region, entity_id="vm/1"):
    entity = region.node.manager.view.store.get(entity_id)
    return entity and entity.materialise()


def back_up(region):
    return copy.deepcopy(region.cluster._topics)


def restore(region, backup):
    """Topic ids and leader epochs are as they were."""
    region.cluster._topics = backup


async def forked(federation, new_count=7):
    """Add 5, back up, add 30, restore, and add more; region `a` is left down."""
    region = federation["a"]
    await add(region, 5)
    await federation.sleep(1)
    await region.node.snapshot()
    backup = back_up(region)
    await add(region, 30)
    await federation.sleep(1)
    federation.kill("a")
    ((_, old_end),) = region.cluster.offsets(topics.STATE)
    await federation.sleep(1)
    restore(region, backup)
    ((_, end),) = region.cluster.offsets(topics.STATE)
    await add(region, old_end - end if new_count == "equal" else new_count)


async def restart(federation, name, *, has_snapshot=True):
    if has_snapshot:
        await federation[name].node.snapshot()
    federation.kill(name)
    await federation.start(name)
    await federation.sleep(1)


async def evict(federation, name, *peers):
    for peer in peers:
        await federation[peer].change_peer("evict", name)


def logs(federation, *names):
    return [MemoryLog(federation[name].cluster) for name in names]


def assert_alarm(region):
    assert REMEDY in region.origin("a")["reason"]
    assert REMEDY in region.node.product.status()["modules"]["links"]["cause"]


@pytest.mark.long_except("runs-equal")
@pytest.mark.parametrize("new_count", [0, 7, "equal", 100])
@pytest.mark.parametrize("peer", ["runs", "restarts", "crashes"])
@simulated
async def test_the_region_is_stopped_and_its_peer_takes_nothing(new_count, peer):
    pair = await started(["ab"])
    await forked(pair, new_count)
    if peer != "runs":
        await restart(pair, "b", has_snapshot=peer == "restarts")
    await pair.start("a")
    await pair.sleep(40)

    assert shown(pair["b"]) == {"n": 35}
    assert_alarm(pair["b"])
    assert REMEDY in pair["a"].node.status()["ownership"]["troubles"]["0"]["message"]
    with pytest.raises(LogStoppedError, match=REMEDY):
        await DrivenManager("a", 1, *logs(pair, "a")).recover_all()


@pytest.mark.long
@simulated
async def test_a_peer_remembers_after_its_copies_have_expired():
    pair = await started(["ab"])
    await forked(pair, 100)
    await pair["b"].node.snapshot()
    pair["b"].cluster.truncate(topics.REPLICA, 0, 10_000)
    await restart(pair, "b")
    await pair.start("a")
    await pair.sleep(10)

    assert shown(pair["b"]) == {"n": 35}
    assert_alarm(pair["b"])


@simulated
async def test_a_restore_under_an_open_link_is_noticed():
    pair = await started(["ab"])
    backup = back_up(pair["a"])
    await add(pair["a"], 3)
    await pair.sleep(1)
    pair["a"].node.manager.is_leaving = True  # no marks: Kafka is away
    await pair.sleep(10)
    restore(pair["a"], pair["a"].cluster._topics | {topics.STATE: backup[topics.STATE]})
    await add(pair["a"], 50)
    await pair.sleep(2)

    assert shown(pair["b"]) == {"n": 3}
    assert_alarm(pair["b"])


@pytest.mark.long_except("True-7")
@pytest.mark.parametrize("new_count", [7, 100])
@pytest.mark.parametrize("is_reading", [False, True])
@simulated
async def test_a_peer_that_reads_its_kafka_takes_nothing(new_count, is_reading):
    pair = await federate(["ab"], partition_count=1)
    pair["b"].reads_kafka_of = ("a",)
    await pair.start()
    await pair.sleep(2)
    backup = back_up(pair["a"])
    await add(pair["a"], 30)
    await pair.sleep(1)
    pair.kill("a")
    await pair.sleep(20 if is_reading else 1)
    restore(pair["a"], backup)
    await add(pair["a"], new_count)
    await pair.sleep(30)

    assert shown(pair["b"]) == {"n": 30}
    assert REMEDY in pair["b"].node.status()["fallbacks"]["a"]["error"]


async def split_histories(new_count, old="b", new="c"):
    """One peer has the old history. The other was cut off since the backup, and has the new one."""
    ring = await started(["ab", "ac", "bc"])
    ring.kill(new)
    await forked(ring, new_count)
    ring.cut("a", old)
    ring.cut(old, new)
    await ring.start("a", new)
    await ring.sleep(3)
    ring.heal(old, new)
    await ring.sleep(45)
    return ring


@pytest.mark.long
@pytest.mark.parametrize("new_count", [7, 100])
@simulated
async def test_a_neighbour_does_not_forward_the_other_history(new_count):
    ring = await split_histories(new_count)

    assert (shown(ring["b"]), shown(ring["c"])) == ({"n": 35}, {"n": 5 + new_count})
    assert_alarm(ring["b"])


@simulated
async def test_the_peer_with_the_new_history_does_not_repair_the_old_one():
    """Time marks take it past the old end, where the vectors are equal. The first by name asks."""
    ring = await split_histories(7, old="c", new="b")

    assert ring["b"].node.status()["contradictions"]
    assert (shown(ring["c"]), shown(ring["b"])) == ({"n": 35}, {"n": 12})
    assert_alarm(ring["c"])


@pytest.mark.long
@simulated
async def test_a_dry_run_shows_who_has_taken_the_new_history():
    ring = await split_histories(100)
    (old,) = await salvage(*logs(ring, "a", "b"), is_dry_run=True)
    (new,) = await salvage(*logs(ring, "a", "c"), is_dry_run=True)
    assert (old.is_forked, new.is_forked) == (True, False)
    assert new.from_offset is None or new.from_offset > old.from_offset

    ring.kill("c")
    await evict(ring, "a", "b")
    await evict(ring, "c", "b")
    await ring.sleep(1)
    await salvage(*logs(ring, "a", "b"))
    await ring.sleep(1)
    assert shown(ring["b"]) == {"n": 135}


@simulated
async def test_the_remedy_keeps_the_writes_of_both_histories_once():
    line = await federate(["ab", "bc", "bd"], partition_count=1)
    a, b = line["a"], line["b"]
    await line.start("a", "b", "c")
    await line.sleep(2)
    settings, text = ProducerSettings(diff_bytes=1 << 20), "x" * 2_000
    async with StateProducer(*logs(line, "a"), name="service", settings=settings) as producer:
        await (await producer.put("vm/2", {"text": text, "v": 1}))
        await write(a, {"insert": {"/tags": ["early", "gone"]}})
        await forked(line)
        await (await producer.put("vm/2", {"text": text, "v": 2}))  # a patch of the first
        await write(a, {"insert": {"/tags": ["new", "brief"]}})
        await write(a, {"patch": {"/owner": "a", "/os": "x"}})
        await (await producer.write_fields("vm/1", {"discard": {"/tags": ["gone", "brief"]}}))
    await line.start("a")
    await line.sleep(5)
    await write(b, {"patch": {"/owner": "b"}})
    with pytest.raises(ConfigError, match="dwcp federation evict a"):
        await salvage(*logs(line, "a", "b"))

    await evict(line, "a", "b")
    await line.sleep(1)
    (first,), (second,) = [await salvage(*logs(line, "a", "b")) for _ in range(2)]
    await line.start("d")  # its successor
    await line.sleep(20)

    assert (first.is_forked, first.saved, first.unsaved, second.saved) == (True, 11, {}, 0)
    for name in "bcd":
        assert shown(line[name]) == {"n": 42, "tags": ["early", "new"], "owner": "b", "os": "x"}
        assert shown(line[name], "vm/2") == {"text": text, "v": 2}


@simulated
async def test_the_remedy_names_what_it_cannot_save():
    pair = await started(["ab"], residency={"key_spaces": {"home": ()}})
    await forked(pair, 1)
    await write(pair["a"], {"entity": "home/1", "document": {}}, {"add": {"/n": 1}, "__faust": {}})
    await evict(pair, "a", "b")
    await pair.sleep(1)

    (result,) = await salvage(*logs(pair, "a", "b"))
    resident, unconverted = result.unsaved.values()
    assert "residency keeps it from b" in resident
    assert "not converted yet" in unconverted
    assert not any(b"home/1" in record.value for record in pair["b"].records(topics.STATE))

    pair["a"].peers = []
    await pair.start("a")
    await pair.sleep(NOTICE_S + 2)  # the backup is older than the end of its first notice
    (result,) = await salvage(*logs(pair, "a", "b"))
    await pair.sleep(1)
    assert (len(result.unsaved), shown(pair["b"])) == (1, {"n": 37})


@pytest.mark.long
@pytest.mark.parametrize("last", ["marker", "withheld", "converted", "expired", "transferred"])
@simulated
async def test_an_intact_log_raises_no_alarm(last):
    residency = {"key_spaces": {"home": ()} if last == "withheld" else {}}
    line = await started(["ab", "bc"], residency=residency)
    a = line["a"]
    a.node.manager.is_leaving = True  # no marks, so that this record stays the last
    await add(a, 1)
    if last == "marker":
        a.cluster.append(topics.STATE, 0, NewRecord(None, b""), is_aborted=True)
    elif last == "withheld":
        await write(a, {"entity": "home/1", "document": {}})
    elif last == "converted":
        await write(a, {"entity": "vm/2", "document": {}, "__faust": {}})
    await line.sleep(1)
    line.kill("b")
    if last == "transferred":
        await line.write("a", 2)
        await line.sleep(1)
    await a.node.snapshot()
    if last in ("expired", "transferred"):
        a.cluster.truncate(topics.STATE, 0, 10_000)
    line.kill("a")
    await line.sleep(10)
    await line.start("a", "b")
    await line.sleep(10)
    for name in "bc":
        await restart(line, name)
    await add(a, 1)
    await line.sleep(10)

    for name in "bc":
        assert (shown(line[name]), line[name].origin("a")["state"]) == ({"n": 2}, "up")


@simulated
async def test_accepting_at_a_peer_does_not_hide_a_fork():
    pair = await started(["ab"])
    await forked(pair, 100)
    await pair["b"].node.snapshot()
    pair.kill("b")

    await accept(*logs(pair, "b"), "b", 0, {})
    await pair.start()
    await pair.sleep(10)

    assert shown(pair["b"]) == {"n": 35}
    assert "log_forked" in {row["kind"] for row in pair["b"].node.status()["problems"]}


async def damage(federation, how):
    """Let the log of `a` lose the last ten of its thirty adds, or all; return it as it was."""
    region = federation["a"]
    await add(region, 20)
    await federation.sleep(1)
    await region.node.snapshot()
    ((_, end),) = region.cluster.offsets(topics.STATE)
    await add(region, 10)
    await federation.sleep(1)
    intact = back_up(region)[topics.STATE]
    if how == "recreated":
        region.cluster.recreate(topics.STATE)
    else:
        region.cluster.cut_end(topics.STATE, 0, end)
    await federation.until(lambda: region.node.manager.troubles, 120, "trouble")
    federation.kill("a")
    if how == "grown again":
        await add(region, 15)
    return intact


@pytest.mark.long_except("recreated")
@pytest.mark.parametrize("how", ["recreated", "truncated", "grown again"])
@simulated
async def test_a_log_that_lost_what_a_peer_holds_is_not_accepted(how):
    pair = await started(["ab"])
    await damage(pair, how)
    (log,) = logs(pair, "a")
    before = pair["a"].cluster.offsets(topics.SNAPSHOTS)

    for has_peers in (True, False):
        with pytest.raises(ConfigError, match=f"may be in b, .*{REMEDY}"):
            await accept(log, "a", 0, {}, has_peers=has_peers)
    assert pair["a"].cluster.offsets(topics.SNAPSHOTS) == before


@simulated
async def test_a_log_is_accepted_once_an_intact_replica_is_back():
    pair = await started(["ab"])
    intact = await damage(pair, "grown again")

    pair["a"].cluster._topics[topics.STATE] = intact
    await accept(*logs(pair, "a"), "a", 0, {})
    await pair.start("a")
    await add(pair["a"], 5)
    await pair.sleep(5)
    assert shown(pair["a"]) == shown(pair["b"]) == {"n": 35}


@pytest.mark.long_except("join")
@pytest.mark.parametrize("command", ["join", "leave"])
@simulated
async def test_a_region_that_is_only_known_by_a_command_counts_though_it_is_down(command):
    pair = await federate(["ab"], partition_count=1)
    a, b = pair
    a.peers.clear()
    a.reads_kafka_of = ("b",)
    await pair.start("a")
    await a.change_peer("join", "b", addresses=b.link_addresses)
    if command == "leave":
        await a.change_peer("leave", "b")
    await damage(pair, "recreated")

    with pytest.raises(ConfigError, match="may be in b"):
        await accept(*logs(pair, "a"), "a", 0, {})


@pytest.mark.long_except("recreated")
@pytest.mark.parametrize("how", ["recreated", "truncated"])
@simulated
async def test_a_region_that_has_evicted_its_peers_counts_on_from_its_snapshot(how):
    pair = await started(["ab"])
    a = pair["a"]
    await damage(pair, how)
    a.launch()
    await pair.sleep(10)
    await a.change_peer("evict", "b")

    await accept(*logs(pair, "a"), "a", 0, {})
    await a.settled()
    await add(a, 5)
    await pair.sleep(5)

    assert shown(a) == {"n": 25}
