"""Logs that are not what they were: named, only that partition stops, and a way out."""

import asyncio
import json
from collections.abc import AsyncIterator

import pytest

from connectors.errors import LogDivergedError, TopicIdChangedError
from connectors.log import LogRecord, NewRecord
from schemas.amendments import SWITCH
from schemas.errors import ConfigError, NoLeaderError
from schemas.log_trouble import (
    ForeignSnapshotError,
    LogStoppedError,
    LogTroubleError,
    RetentionOverrunError,
)
from schemas.partitioning import partition_of
from streams import topics
from streams.federation.peers import EVICTED, Peer
from streams.links.io.outbound import OutboundLink
from streams.settings_keys import SettingPrefix
from streams.settings_topic import save_setting
from streams.state.admin.offset_reset import accept
from streams.state.partitions.owning import manager as managers
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.records.replication import Origin, origin_headers
from streams.topics import UNREADABLE
from tests.harness.events import event, put
from tests.harness.links import Region, has_all, shipping
from tests.harness.loopback import loopback
from tests.harness.memory_region import (
    AssignedRegion,
)
from tests.harness.waiting import until
from transport.session.events import Rewound

__all__ = ["loopback"]  # the fixture


WAIT_S = 10.0
OTHERS = {0, 2, 3}

IN_1 = [name for name in (f"s{n}" for n in range(200)) if partition_of(name, 4) == 1]


class Troubled(AssignedRegion):
    """Its trouble is in partition 1."""

    async def until_held(self, *partitions: int) -> None:
        await until(
            lambda: self.manager.is_settled and self.manager.active.keys() == set(partitions),
            WAIT_S,
            f"to hold {partitions}",
        )

    def reason(self) -> str:
        return self.manager.troubles[1].reason

    async def append(self, count: int, *, is_folded: bool = True) -> None:
        """Append to partition 1 of both topics, and fold."""
        for n in range(count):
            offset = self.cluster.append(topics.STATE, 1, NewRecord(None, event(put(IN_1[n]))))
            headers = origin_headers(Origin("iad", 1, offset))
            value = event(put(f"r{n}", origin_region="iad"))
            self.cluster.append(topics.REPLICA, 1, NewRecord(None, value, headers))
        if is_folded:
            await self.fold()


@pytest.fixture
async def site(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Troubled]:
    """Its snapshot holds offsets 0 to 9 of both topics, which end at 20."""
    monkeypatch.setattr(managers, "RETRY_S", 0.02)
    monkeypatch.setattr(managers, "TROUBLE_S", 0.02)
    made = Troubled("ams")
    # Only a region without peers may accept a loss of its own log.
    await save_setting(made.log, SettingPrefix.PEER + "iad", Peer(state=EVICTED).to_json())
    made.manager.assign(range(4))
    await made.until_held(*range(4))
    headers = origin_headers(Origin("iad", 1, 0))  # as at offset 0 of our own log
    made.cluster.append(topics.REPLICA, 1, NewRecord(None, SWITCH, headers))
    await made.append(9)
    await made.manager.snapshot_all()
    await made.append(10)
    yield made
    await made.manager.close()
    assert made.failures == []


@pytest.mark.parametrize("topic", [topics.STATE, topics.REPLICA])
async def test_a_cut_log_stops_its_partition_until_somebody_accepts(
    site: Troubled, topic: str
) -> None:
    site.cluster.cut_end(topic, 1, 15)
    await site.manager.maintenance.watch_logs()
    await site.until_held(*OTHERS)
    assert site.reason() == "LogTruncated"
    assert "its end offset is 15" in str(site.manager.troubles[1])

    found = await accept(site.log, "ams", 1, {})
    await site.until_held(*range(4))
    assert found["before"]["state_offset"] == 10
    assert site.manager.troubles == {}
    await site.append(3)
    assert site.manager.view.store.get("s2") is not None


async def restart_with_author(site: Troubled, key_prefix: bytes, region: bytes | None) -> None:
    """Write a snapshot's records again as if by another region, or by a release that names none."""
    await site.manager.close()
    last_by_key = {record.key: record for record in site.stored(topics.SNAPSHOTS, 1)}
    for key, record in last_by_key.items():
        if key.startswith(key_prefix) and record.value:
            headers = dict(record.headers)
            assert headers.pop("dwcp-region") == b"ams"
            headers |= {"dwcp-region": region} if region else {}
            site.cluster.append(
                topics.SNAPSHOTS, 1, NewRecord(key, record.value, (*headers.items(),))
            )
    site.replace_node()
    site.manager.assign(range(4))


@pytest.mark.parametrize("key_prefix", [b"manifest", b"bucket/"])
async def test_another_regions_snapshot_is_refused_until_it_is_deleted(
    site: Troubled, key_prefix: bytes
) -> None:
    await restart_with_author(site, key_prefix, b"iad")
    await site.until_held(*OTHERS)
    assert "written by region iad, not by ams" in str(site.manager.troubles[1])
    with pytest.raises(ForeignSnapshotError):
        await accept(site.log, "ams", 1, {})

    await site.manager.close()
    site.cluster.recreate(topics.SNAPSHOTS)
    site.replace_node()
    site.manager.assign(range(4))
    await site.until_held(*range(4))
    assert site.manager.view.store.get("s2") is not None


@pytest.mark.parametrize("key_prefix", [b"manifest", b"bucket/"])
async def test_a_snapshot_that_names_no_region_loads(site: Troubled, key_prefix: bytes) -> None:
    await restart_with_author(site, key_prefix, None)
    await site.until_held(*range(4))
    assert site.manager.view.store.get("s2") is not None


async def test_a_loss_during_a_recovery_is_reported_until_the_next_one_ends(
    site: Troubled, monkeypatch: pytest.MonkeyPatch
) -> None:
    recover, attempts, may_go_on = OwnedPartition.recover, [], asyncio.Event()

    async def lose_the_first(partition, delivered):
        attempts.append(partition)
        if len(attempts) > 1:
            await may_go_on.wait()
        cost = await recover(partition, delivered)
        if len(attempts) == 1:
            partition._lifecycle.lose(NoLeaderError("the broker is gone"))
        return cost

    monkeypatch.setattr(OwnedPartition, "recover", lose_the_first)
    site.manager.assign(OTHERS)
    site.manager.assign(range(4))
    await until(lambda: len(attempts) == 2, WAIT_S, "another recovery")
    troubles = {number: error.reason for number, error in site.manager.troubles.items()}
    may_go_on.set()
    await site.until_held(*range(4))

    assert (troubles, site.manager.troubles) == ({1: "NoLeader"}, {})


async def test_a_partition_without_a_leader_hides_no_cut_log_of_another(site: Troubled) -> None:
    site.cluster.leaderless.add((topics.REPLICA, 0))
    site.cluster.cut_end(topics.STATE, 1, 15)
    with pytest.raises(NoLeaderError):
        await site.manager.maintenance.watch_logs()
    await site.until_held(*OTHERS)
    assert site.reason() == "LogTruncated"


async def test_a_verdict_outlives_the_node_that_found_it(site: Troubled) -> None:
    site.cluster.cut_end(topics.STATE, 1, 15)  # behind the snapshot: a restore alone sees nothing
    await site.manager.maintenance.watch_logs()
    await site.manager.close()
    site.replace_node()
    site.manager.assign(range(4))
    await site.until_held(*OTHERS)

    assert isinstance(site.manager.troubles[1], LogStoppedError)
    assert site.reason() == "LogTruncated"


async def test_what_arrives_while_a_restore_asks_for_the_end_is_no_cut_log(
    site: Troubled, monkeypatch: pytest.MonkeyPatch
) -> None:
    ask = site.log.end_offsets

    async def ask_as_a_record_arrives(topic: str) -> dict[int, int]:
        found = await ask(topic)
        if topic == topics.STATE and 1 not in site.manager.active and found[1] == 20:
            await site.append(1)  # the consumer hands it over before we hear of the end
        return found

    monkeypatch.setattr(site.log, "end_offsets", ask_as_a_record_arrives)
    await site.manager.release(1)
    await site.manager.recover(1)

    assert site.manager.active.keys() == set(range(4))
    assert site.manager.troubles == {}
    assert site.manager.cursors("ams")[1] == 21


@pytest.mark.parametrize("topic", [topics.STATE, topics.REPLICA])
async def test_a_topic_made_anew_is_known_by_its_id(site: Troubled, topic: str) -> None:
    kept = site.cluster._topics[topic]
    site.cluster.recreate(topic)
    for partition in (0, 2, 3):  # the same in its other partitions: they stop as well
        assert site.cluster.offsets(topic)[partition] == (0, 0)
    await site.append(30, is_folded=False)  # it is longer than it was: offsets alone say nothing
    await site.manager.maintenance.watch_logs()
    await site.until_held()
    assert {error.reason for error in site.manager.troubles.values()} == {"TopicRecreated"}
    assert kept is not site.cluster._topics[topic]

    for partition in range(4):
        await accept(site.log, "ams", partition, {})
    await site.until_held(*range(4))


async def test_a_topic_made_anew_while_we_were_away_is_known_too(site: Troubled) -> None:
    await site.manager.hand_over()
    await site.manager.close()
    site.cluster.recreate(topics.REPLICA)
    site.replace_node()
    site.manager.assign(range(4))
    await site.until_held()

    assert {error.reason for error in site.manager.troubles.values()} == {"TopicRecreated"}


async def test_retention_that_overran_a_restart_is_named_and_can_be_skipped(site: Troubled) -> None:
    await site.manager.close()
    await site.append(10, is_folded=False)
    site.cluster.truncate(topics.STATE, 1, 25)
    site.replace_node()
    site.manager.assign(range(4))
    await site.until_held(*OTHERS)
    assert site.reason() == "RetentionOverrun"
    assert "15 offsets are gone" in str(site.manager.troubles[1])

    await accept(site.log, "ams", 1, {}, has_peers=False)
    await site.until_held(*range(4))
    assert site.manager.view.store.partitions[1].vector["ams"] == 30


@pytest.mark.parametrize("skip", [{}, {"sin": 0}])
async def test_our_own_changes_are_not_skipped_while_a_peer_may_hold_them(
    site: Troubled, skip: dict[str, int]
) -> None:
    await site.manager.close()
    site.cluster.truncate(topics.STATE, 1, 11)  # one more than the snapshot holds
    before = site.cluster.offsets(topics.SNAPSHOTS)

    with pytest.raises(ConfigError, match=r"dwcp federation evict ams.*--no-peers"):
        await accept(site.log, "ams", 1, skip)
    assert site.cluster.offsets(topics.SNAPSHOTS) == before


@pytest.mark.parametrize("what", ["overrun", "recreated", "cut"])
async def test_peers_ship_again_what_the_replica_topic_lost(site: Troubled, what: str) -> None:
    if what == "overrun":
        site.cluster.truncate(topics.REPLICA, 1, 15)
    elif what == "recreated":
        site.cluster.recreate(topics.REPLICA)
    else:
        site.cluster.cut_end(topics.REPLICA, 1, 15)
        await site.manager.maintenance.watch_logs()
    await site.manager.close()
    await site.append(30, is_folded=False)  # behind the hole
    await accept(site.log, "ams", 1, {})
    site.replace_node()
    await site.manager.recover(1)
    await site.fold()  # the consumer group brings them all the same

    assert site.manager.cursors("iad") == {1: 10}


async def test_all_of_our_own_topic_counts_when_it_was_made_anew(site: Troubled) -> None:
    site.cluster.recreate(topics.STATE)
    await site.append(30, is_folded=False)
    found = await accept(site.log, "ams", 1, {})

    assert (found["before"]["state_offset"], found["after"]["state_offset"]) == (10, 0)


async def test_retention_of_what_the_snapshot_holds_is_no_reason_to_refuse(site: Troubled) -> None:
    site.cluster.truncate(topics.STATE, 1, 10)
    found = await accept(site.log, "ams", 1, {})

    assert found["after"]["state_offset"] == 10


async def test_retention_that_overran_a_slow_consumer_is_named(site: Troubled) -> None:
    await site.append(10, is_folded=False)
    site.cluster.truncate(topics.STATE, 1, 25)
    await site.fold()
    await site.until_held(*OTHERS)

    assert site.reason() == "RetentionOverrun"


async def test_a_reset_of_the_groups_offsets_changes_nothing(site: Troubled) -> None:
    before = site.manager.view.store.digest()
    await site.fold()  # from the beginning, as after a reset to earliest

    assert site.manager.view.store.digest() == before
    assert site.manager.troubles == {}


async def test_an_origin_is_not_skipped_while_a_replay_would_bring_it_back(site: Troubled) -> None:
    with pytest.raises(ConfigError, match="stop the nodes gracefully"):
        await accept(site.log, "ams", 1, {"iad": 50})
    await site.until_held(*range(4))
    await site.manager.hand_over()
    await site.manager.close()
    found = await accept(site.log, "ams", 1, {"iad": 50})

    assert {"region": "iad", "offset": 50} in found["after"]["origins"]


async def test_a_partition_that_is_not_there_cannot_be_accepted(site: Troubled) -> None:
    with pytest.raises(ConfigError, match="4 partitions"):
        await accept(site.log, "ams", 9, {})


async def test_what_a_verdict_looks_like(site: Troubled) -> None:
    await site.manager.get(1).checks.stop(RetentionOverrunError(topics.STATE, 1, 3, 9))
    start, end = site.cluster.offsets(topics.SNAPSHOTS)[1]
    last = site.cluster.read(topics.SNAPSHOTS, 1, start, end).records[-1]

    assert last.key == b"trouble"
    assert json.loads(last.value or b"")["reason"] == "RetentionOverrun"
    assert isinstance(site.manager.troubles[1], LogTroubleError)


@pytest.mark.usefixtures("loopback")
@pytest.mark.parametrize("reason", ["LogTruncated", "RetentionOverrun"])
async def test_a_link_goes_on_without_the_partition_in_trouble(reason: str) -> None:
    ams, iad = Region("ams"), Region("iad")
    await ams.produce(20)
    async with iad.listening():
        async with shipping(ams, "iad", iad.address):
            await until(has_all(iad, ams), WAIT_S, "the first records")
        await ams.produce(10)
        if reason == "LogTruncated":
            ams.cluster.cut_end(topics.STATE, 1, 10)
        else:
            ams.cluster.truncate(topics.STATE, 1, 25)
        before = len(iad.stored(topics.REPLICA, 1))
        async with shipping(ams, "iad", iad.address) as link:
            await until(lambda: 1 in link.status.troubles, WAIT_S, "the trouble")
            for partition in OTHERS:
                await until(
                    lambda p=partition: len(iad.stored(topics.REPLICA, p)) == 30,  # type: ignore[misc]
                    WAIT_S,
                    "the others",
                )
            # A refused epoch brings the peer's cursors, that of the trouble among them.
            assert isinstance(link.session, OutboundLink)
            await link.session._handle(Rewound("a bad unit", dict.fromkeys(range(4), 20)))
            await ams.produce(5)
            await until(lambda: len(iad.stored(topics.REPLICA, 0)) == 35, WAIT_S, "what follows")
            assert link.status.sessions == 1
        assert link.status.troubles[1].startswith(reason)
        assert len(iad.stored(topics.REPLICA, 1)) == before


def rewrite(site, from_offset):
    """Lose the end of the state topic, and let it grow past where it was."""
    site.cluster.cut_end(topics.STATE, 1, from_offset)
    names = [f"new{n}" for n in range(200) if partition_of(f"new{n}", 4) == 1][:30]
    for name in names:
        site.cluster.append(topics.STATE, 1, NewRecord(None, event(put(name))))
    return names


@pytest.mark.parametrize("from_offset", [5, 15])
@pytest.mark.parametrize("check", ["watch_logs", "snapshot"])
async def test_a_cut_log_that_has_grown_again_stops_too(site, from_offset, check):
    names = rewrite(site, from_offset)
    await site.fold()
    manager = site.manager
    await (manager.snapshot_all() if check == "snapshot" else manager.maintenance.watch_logs())
    await site.until_held(*OTHERS)
    assert site.reason() == "LogTruncated"
    assert f"from offset {from_offset} on" in str(site.manager.troubles[1])

    await accept(site.log, "ams", 1, {})
    await site.until_held(*range(4))
    assert all(site.manager.view.store.get(name) for name in names)


async def test_a_log_that_was_rewritten_while_no_node_ran(site):
    await site.manager.close()
    rewrite(site, 5)
    site.replace_node()
    site.manager.assign(range(4))
    await site.until_held(*OTHERS)
    assert site.reason() == "LogTruncated"


async def test_an_election_that_loses_nothing_stops_nothing(site):
    rewrite(site, 20)
    await site.fold()
    for _ in range(3):
        await site.manager.maintenance.watch_logs()
    assert site.manager.active.keys() == {*range(4)}


async def test_a_corrupt_record_stops_its_partition(site):
    await site.append(2, is_folded=False)
    site.cluster.corrupt(topics.STATE, 1, 20)
    await site.manager.apply(topics.STATE, 1, [LogRecord(20, 0, b"", b"", UNREADABLE)])
    await site.until_held(*OTHERS)
    assert site.reason() == "CorruptLog"


@pytest.mark.parametrize("kind", [LogDivergedError, TopicIdChangedError])
async def test_no_manifest_is_written_behind_lost_buckets(site, kind):
    if kind is LogDivergedError:
        site.cluster.cut_end(topics.SNAPSHOTS, 1, 0)
    else:
        site.cluster.recreate(topics.SNAPSHOTS)
    with pytest.raises(kind):
        await site.manager.get(1).snapshot()
    await site.until_held(*range(4))
    assert site.manager.view.store.get("s2") is not None
