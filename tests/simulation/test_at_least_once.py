"""Rules that write without transactions. In virtual time."""

import asyncio
import itertools
from dataclasses import replace
from unittest.mock import patch

import pytest
from aiokafka import errors

from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryLog, MemoryWriter
from dwcp.cli.mirror import verify as mirror_verify
from schemas.errors import LogUnavailableError
from streams import topics
from streams.mirror.groups.homes import Home
from streams.mirror.inspection.inspector import Inspector
from streams.mirror.positions.records import is_position_key
from streams.mirror.rules.rule import Rule
from streams.security import audit
from tests.harness.memory_region import in_background
from tests.harness.simulated.broker import FakeBroker
from tests.harness.simulated.mirror_clusters import SOURCE, Cluster
from tests.harness.simulated.mirror_commands import (
    OUTWARD,
    mirrored,
    promote,
    reverse,
    row_in,
    translated,
    verdict,
    verify,
)
from tests.harness.simulated.mirror_files import IDENTITY
from tests.harness.simulated.mirror_regions import Regions, route
from tests.harness.simulated.mirror_schedule import TOPICS, Schedule, simulate
from tests.harness.virtual_time import run
from tests.harness.waiting import pause_s

UNFENCED = Rule("east", "t", same_name=True, transactions=False)
OTHER = ("other", 0)


def end(cluster, tp=SOURCE):
    return cluster.bounds(tp).high_watermark


def copy_of(regions, *words):
    """Append source records to the mirror topic, as a writer does whose position is not stored."""
    by_word = {record.value.decode(): record for record in regions.east.records("t")}
    for _, time_ms, key, value, headers in map(by_word.get, words):
        regions.west.append(*SOURCE, NewRecord(key, value, headers, time_ms))
    regions.west.appended.set()


async def crashed(regions, source_words, *copied):
    """Mirror `a b`; then the node dies after it has written some of the next records."""
    await mirrored(regions, "a - b", transactions=False)
    await regions.kill(regions.target)
    regions.produce(regions.east, source_words)
    copy_of(regions, *copied)


async def restarted(regions):
    regions.start_target()
    await pause_s(20)
    return regions.read(regions.west)


class Breaker:
    """Fails all requests of a broker's writers from one on, which arrives or is lost."""

    def __init__(self, broker, step):
        self.has_broken = asyncio.Event()
        self.names = []
        self._send, broker.send = broker.send, self.send
        self._count, self._arrives = divmod(step, 2)
        self._broker = broker

    async def send(self, address, request, lane):
        if not self.has_broken.is_set():
            if type(request).__name__ in (
                "TopicQuestion",
                "DescribeConfigsRequest",
                "DescribeConfigs",
            ):
                return await self._send(address, request, lane)
            self.names.append(type(request).__name__)
            if len(self.names) <= self._count:
                return await self._send(address, request, lane)
            if self._arrives:
                await self._send(address, request, lane)
            self.has_broken.set()
        raise errors.UnknownError

    def mend(self):
        self._broker.send = self._send


async def broken_at(regions, step, rules, *, is_killed):
    """Copy with a fault at one request; returns the requests, if there were enough for that."""
    regions.is_linked_back = False
    regions.configs["west"] = {"topics": rules}
    broker = regions.world["west"].kafka.use_protocol()

    async def start():
        regions.target = regions.start("west")
        audit.avoid_transactions(regions.target.log)
        await regions.joined()

    async def produce():
        for words in ("a - b", "c c c d"):  # equal in content and timestamp
            for tp in (SOURCE, OTHER):
                regions.produce(regions.east, words, tp, time_ms=1)
            await pause_s(2)

    async def recover():
        await breaker.has_broken.wait()
        if is_killed:
            await regions.kill(regions.target)
        await pause_s(0.5)
        breaker.mend()
        if is_killed:
            await start()
            regions.connect()

    for name, _ in (SOURCE, OTHER):
        regions.east.create(TopicSpec(name, 1))
    regions.source = regions.start("east")
    await start()
    breaker = Breaker(broker, step)
    regions.connect()
    async with in_background(recover()):
        await produce()
        await pause_s(25 if breaker.has_broken.is_set() else 0)
    where = f"step {step}, after {breaker.names[-3:]}"
    assert (regions.read(regions.west), end(regions.west)) == ("a b c c c d", 6), where
    assert verdict(regions.target) == ("up",), where
    if len(rules) > 1:
        assert regions.read(regions.west, OTHER) == "a b c c c d", where
    result = await verify(regions)
    assert (result["ok"], result["records"], result["repeated"]) == (True, 6, 0), where
    return breaker.names if breaker.has_broken.is_set() else None


@pytest.mark.long_except("alone-killed")
@pytest.mark.parametrize("is_killed", [True, False], ids=["killed", "failed"])
@pytest.mark.parametrize("is_mixed", [False, True], ids=["alone", "beside a transactional rule"])
async def test_a_fault_at_any_request_loses_and_repeats_nothing(is_mixed, is_killed):
    rule = OUTWARD | {"same_name": True}
    rules = [rule | {"transactions": False}, *[rule | {"topic": "other"}] * is_mixed]
    requests = []
    for step in itertools.count():
        async with Regions() as regions:
            names = await broken_at(regions, step, rules, is_killed=is_killed)
        if names is None:
            break
        requests = names

    assert requests.count("Produce") >= 6, "a claim, a first position, and two writes with theirs"
    assert ("EndTxn" in requests) == is_mixed


@pytest.mark.long_except("1")
@pytest.mark.parametrize("seed", range(6))
def test_lost_requests_and_nodes_that_outlive_their_share_lose_nothing(seed):
    schedule = Schedule(
        seed, compacts=seed % 3 > 0, upgrades=seed % 3 == 0, at_least_once=TOPICS[seed % 2 :]
    )
    report = run(simulate(schedule))

    assert (report.check, report.what) == ("", "")


async def test_a_cluster_without_transactions_is_served_and_other_rules_name_the_remedy(regions):
    regions.west.has_transactions = False
    regions.east.create(TopicSpec("other", 1))
    regions.produce(regions.east, "x", OTHER)
    await regions.ask(regions.target, "/mirror", {"from": "east", "topic": "other"})
    await mirrored(regions, transactions=False)

    assert (regions.read(regions.west), verdict(regions.target)) == ("a b c", ("up",))
    row = row_in(regions.target, "other")
    assert (row["state"], row["cause"], row["transactions"]) == ("waiting", "NoTransactions", True)
    assert "--no-transactions" in row["reason"]
    assert end(regions.west, ("east.other", 0)) == 0
    assert row_in(regions.target)["transactions"] is False
    audit.verify(await audit.read_acts(MemoryLog(regions.west)))
    assert await regions.west.audited()

    rule = {"from": "east", "topic": "other", "transactions": False}
    await regions.ask(regions.target, "/mirror", rule)
    await pause_s(15)
    assert regions.read(regions.west, ("east.other", 0)) == "x"


@pytest.mark.long
async def test_no_command_opens_a_transactional_writer(regions):
    audit.avoid_transactions(regions.target.log)
    regions.target.log.open_writer = None
    await regions.add_node()
    audit.avoid_transactions(regions.others[0].log)
    regions.silence(*regions.others)  # so that the commands fence
    await mirrored(regions, transactions=False)
    assert (await promote(regions))["promoted"]
    answer = await regions.ask(regions.target, "/mirror/remove", OUTWARD)

    assert "warnings" not in answer
    slots = regions.west.offsets(topics.MIRROR)
    assert [len(regions.west.records(topics.MIRROR, n)) for n in range(3)] == [e for _, e in slots]


@pytest.mark.long
async def test_records_of_another_producer_are_not_taken_for_copies(regions):
    await crashed(regions, "c d e", "c")
    regions.produce(regions.west, "x")
    copy_of(regions, "e")

    assert await restarted(regions) == "a b c x e d e"
    assert verdict(regions.target) == ("up", "ForeignRecords")
    assert not (await verify(regions))["ok"]


async def test_a_route_without_queries_repeats_from_the_position(regions):
    await crashed(regions, "c d", "c")
    async with route(regions, "fallback"):
        await pause_s(20)
        assert regions.read(regions.west) == "a b c c d"
        assert verdict(regions.target) == ("up", "ForeignRecords")


@pytest.mark.long
async def test_a_source_that_is_read_directly_is_searched(regions):
    await crashed(regions, "c d", "c")
    async with regions.reading("east"):
        await pause_s(20)
        assert (regions.read(regions.west), verdict(regions.target)) == ("a b c d", ("up",))


async def test_a_search_that_keeps_failing_ends_in_repeats(regions):
    await crashed(regions, "c d", "c")
    with patch.object(Inspector, "_answer_window", side_effect=LogUnavailableError("away")):
        await regions.restart()
        await pause_s(20)

    assert regions.read(regions.west) == "a b c c d"


@pytest.mark.long
async def test_a_search_passes_no_overrun(regions):
    await crashed(regions, "c d e", "e")
    regions.east.truncate(*SOURCE, 5)

    assert await restarted(regions) == "a b e"
    assert row_in(regions.target)["cause"] == "RetentionOverrun"


@pytest.mark.long
async def test_a_mirror_partition_that_loses_found_records_stops(regions):
    await crashed(regions, "c d", "c", "d")
    assert await restarted(regions) == "a b c d"
    regions.west.cut_end(*SOURCE, 3)
    await pause_s(15)

    assert row_in(regions.target)["cause"] == "TargetTruncated"


@pytest.mark.long
async def test_a_late_position_of_a_predecessor_repeats_nothing(regions):
    await mirrored(regions, "a", transactions=False)
    late = [r for r in regions.west.records(topics.MIRROR) if is_position_key(r.key)][-1]
    regions.produce(regions.east, "b c")
    await pause_s(5)
    regions.west.append(topics.MIRROR, 0, NewRecord(late.key, late.value, late.headers))
    await regions.ask(regions.target, "/mirror/settled?from=east")
    regions.produce(regions.east, "d")
    await pause_s(15)

    assert (regions.read(regions.west), verdict(regions.target)) == ("a b c d", ("up",))


async def with_late_repeats(regions):
    """A writer that could not be fenced appends `b c` once more."""
    await mirrored(regions, "a - b c", transactions=False)
    copy_of(regions, "b", "c")
    regions.produce(regions.east, "d e")
    await pause_s(15)
    assert regions.read(regions.west) == "a b c b c d e"


async def test_verify_counts_repeats_and_still_finds_a_loss(regions):
    await with_late_repeats(regions)
    assert "repeats or another producer's" in row_in(regions.target)["warnings"][0]
    result = await verify(regions)
    assert (result["ok"], result["records"], result["repeated"]) == (True, 5, 2)
    assert "2 duplicates" in [*mirror_verify._lines(result)][-1]

    for offset in (2, 4):  # both copies of `c`; a repeat of `b` stays
        regions.west.abort(SOURCE, offset, offset + 1)
    assert not (await verify(regions))["ok"]


@pytest.mark.long
async def test_verify_compares_what_retention_has_left(regions):
    await mirrored(regions, "a b", transactions=False)
    regions.produce(regions.east, "c d")
    await pause_s(5)
    regions.east.truncate(*SOURCE, 1)

    result = await verify(regions)
    assert (result["ok"], result["records"]) == (True, 2)


async def test_translation_passes_repeats_and_announces_those_ahead(regions):
    await with_late_repeats(regions)

    before, behind = await translated(regions, 2), await translated(regions, 5)
    assert (before["translated"], before["reason"]) == (1, "up to 2 records are read again")
    assert (behind["translated"], behind["exact"]) == (6, True)
    assert (await translated(regions, 6, back=True))["translated"] == 5


async def test_a_group_does_not_pass_a_record_as_if_it_were_a_marker(regions):
    await mirrored(regions, "a b", transactions=False)
    await regions.ask(regions.target, "/mirror/pause", OUTWARD)
    regions.produce(regions.east, "c")
    copy_of(regions, "c")
    regions.east.group_offsets["g"] = {SOURCE: 2}
    for node in (regions.source, regions.target):
        node.homes.learn(Home("g", "east"))
    await pause_s(15)

    assert regions.west.group_offsets["g"] == {SOURCE: 2}
    assert not (await translated(regions, 3, back=True))["exact"]


@pytest.mark.long
async def test_a_topic_moves_there_and_back_without_a_marker(regions):
    await mirrored(regions, transactions=False)
    (note,) = (await promote(regions))["notes"]
    assert note.startswith("t: written without transactions")
    regions.produce(regions.west, "x")
    assert (await reverse(regions))["reversed"]

    assert (regions.read(regions.east), end(regions.east)) == ("a b c x", 5)
    assert row_in(regions.source)["transactions"] is False


@pytest.mark.long
async def test_a_topic_of_plain_text_gets_no_note_about_schema_histories(regions):
    await mirrored(regions, "a")
    assert (await promote(regions))["notes"] == []


@pytest.mark.long
async def test_a_copy_changes_its_mode_in_both_directions(regions):
    async def change(words, **fields):
        rule = OUTWARD | {"same_name": True} | fields
        answer = await regions.ask(regions.target, "/mirror", rule)
        notes = (await promote(regions, "?dry_run=true"))["notes"]
        regions.produce(regions.east, words)
        await pause_s(15)
        return answer["warnings"][0], notes

    entry = '{"position":{}}'  # only a schema history gets the note about markers
    await mirrored(regions, entry)
    warning, notes = await change("b", transactions=False)
    assert warning.startswith("written at least once from now on")
    assert "end in a commit marker" in notes[0]
    assert regions.west.records("t")[-1].offset == end(regions.west) - 1
    assert len((await promote(regions, "?dry_run=true"))["notes"]) == 1

    warning, _ = await change("c")
    assert warning.startswith("written in transactions from now on")
    assert regions.west.records("t")[-1].offset == end(regions.west) - 2
    assert (regions.read(regions.west), verdict(regions.target)) == (f"{entry} b c", ("up",))
    assert (await verify(regions))["ok"]


@pytest.mark.long
async def test_transactions_continue_after_what_a_crash_has_left(regions):
    await crashed(regions, "c d", "c")
    node = regions.start("west")
    await node.rule_store.save([replace(UNFENCED, transactions=True)])
    await regions.stop(node)

    assert await restarted(regions) == "a b c d"
    assert verdict(regions.target) == ("up",)


async def test_the_first_write_after_transactions_is_found_after_a_crash(regions):
    await mirrored(regions, "a")
    await regions.change_rule(transactions=False)
    append_all = MemoryWriter.append_all

    async def without_position(writer, appends):
        if appends[0].batches:
            await append_all(writer, appends[:1])
            await asyncio.Event().wait()
        return await append_all(writer, appends)

    with patch.object(MemoryWriter, "append_all", without_position):
        regions.produce(regions.east, "b")
        await pause_s(5)
        await regions.kill(regions.target)

    assert (regions.read(regions.west), await restarted(regions)) == ("a b", "a b")
    assert verdict(regions.target) == ("up",)


async def test_mirrormakers_file_chooses_topics(processes):
    source, target = Cluster("history", "orders"), Cluster()
    for topic in source.user_topics():
        source.write(topic, "a b")
    lines = f"{IDENTITY}dwcp.topics.without.transactions = history"
    new = processes.start(source, target, lines)
    rows = await processes.rows(new)

    assert {name: row["transactions"] for name, row in rows.items()} == {
        "history": False,
        "orders": True,
    }
    assert (end(target, ("history", 0)), end(target, ("orders", 0))) == (2, 3)


@pytest.mark.parametrize("unfenced_count", [1, 3])
async def test_audit_writers_that_cannot_fence_each_other_keep_one_chain(unfenced_count):
    cluster = Cluster()
    broker = FakeBroker(cluster)
    logs = [broker.attach(MemoryLog(cluster)) for _ in range(3)]
    for log in logs[:unfenced_count]:
        audit.avoid_transactions(log)

    numbers = await asyncio.gather(
        *(audit.write_act(log, "west", 0, {"act": str(n)}, None) for n, log in enumerate(logs * 3))
    )
    await pause_s(1)

    acts = await audit.read_acts(logs[0])
    audit.verify(acts)
    assert len(cluster.records(topics.AUDIT)) > len(acts), "some have raced"
    assert {int(act["act"]): act["number"] for act in acts} == dict(enumerate(numbers))
    assert len(acts) == len(numbers)
