"""A failover says what it would skip or repeat, and `verify` what is not copied.

In virtual time: the product's loops and HTTP handlers, logs in memory.
"""

import asyncio
import itertools

import pytest

from connectors.log import TopicSpec
from connectors.memory import MemoryGroups
from schemas.errors import NodeError
from streams.links.io.queries import QueryError
from streams.mirror.groups.homes import Home
from streams.mirror.inspection.inspector import LogRange
from streams.mirror.offset_sync import move_check
from streams.mirror.offset_sync.reports import move_report
from streams.mirror.positions import offset_map as offsets
from streams.web.server.forwarding import SILENCE_S
from tests.harness.simulated.mirror_commands import verify
from tests.harness.waiting import pause_s

COPY = "east.orders"


def start(regions, *, same_name=False):
    """Mirror `orders` of east to all other regions; returns each region's node."""
    regions.topic = "orders"
    regions.east.create(TopicSpec("orders", 1))
    rule = {"from": "east", "topic": "orders", "same_name": same_name}
    nodes = {}
    for name in regions.kafka:
        mirror = {"topics": [] if name == "east" else [rule], "groups": {"g": "east"}}
        nodes[name] = regions.start(name, mirror=mirror, residency={"topics": {"secret": []}})
    regions.source, regions.target = nodes["east"], nodes["west"]
    for ends in itertools.permutations(nodes.values(), 2):
        regions.link(*ends)
    return nodes


async def begin(regions, letters, offset, **options):
    nodes = start(regions, **options)
    await regions.joined()
    await write(regions, letters)
    await commit(regions, offset)
    return nodes


def orders_in(cluster):
    return "orders" if cluster.has("orders", 0) else COPY, 0


async def write(regions, letters, region="east"):
    """Write one record for each letter; `-` is an aborted one."""
    cluster = regions.kafka[region]
    regions.produce(cluster, " ".join(letters), orders_in(cluster), time_ms=1)
    await pause_s(3)


async def commit(regions, offset, region="east", metadata=""):
    tp = orders_in(cluster := regions.kafka[region])
    await MemoryGroups(cluster).commit("g", {tp: offset}, {tp: metadata})
    await pause_s(5)


def recreate(cluster):
    cluster.recreate(orders_in(cluster)[0])
    cluster.group_offsets.clear()  # as Kafka does


async def change_rule(regions, **fields):
    await regions.change_rule(**fields)
    await pause_s(15)


def unread(cluster):
    tp = orders_in(cluster)
    start, _, end, _ = cluster.bounds(tp)
    offset = cluster.group_offsets.get("g", {}).get(tp, start)
    return b"".join(record.value for record in cluster.read(*tp, offset, end).records).decode()


async def move(node):
    home, region = node.homes.region_of("g"), node.inspector.region
    report = move_report(await node.group_sync.rows("g", check=True), "g", home, region)
    if not report["problems"]:
        await node.stored_homes.save(node.homes.moved("g", region, home))
        await pause_s(5)
    return report


def refusal(report):
    assert not report["exact"]
    (problem,) = report["problems"]
    return problem


@pytest.mark.long
@pytest.mark.parametrize(("letters", "expected"), [("ab-cd", "cd"), ("xxxxx", "xx"), ("ab-", "")])
async def test_a_move_through_three_regions_is_exact_and_keeps_metadata(mirrors, letters, expected):
    mirrors.add_region("north")
    nodes = await begin(mirrors, letters, 3)
    await commit(mirrors, 3, metadata="checkpoint")
    for region in ("west", "north", "east"):
        assert (await move(nodes[region]))["exact"]
        assert unread(mirrors.kafka[region]) == expected
        assert [*mirrors.kafka[region].group_metadata.values()] == ["checkpoint"]


@pytest.mark.long
async def test_the_map_of_a_deleted_copy_is_not_applied_to_its_successor(mirrors):
    await begin(mirrors, "abcde", 5)
    mirrors.east.truncate("orders", 0, 4)
    await change_rule(mirrors, paused=True)
    recreate(mirrors.west)
    assert "recreated" in refusal(await move(mirrors.target))
    assert mirrors.west.group_offsets == {}
    await change_rule(mirrors, paused=False)
    assert (await move(mirrors.target))["exact"]
    await write(mirrors, "fg")
    assert unread(mirrors.west) == "fg"


@pytest.mark.long
async def test_the_map_of_a_deleted_source_is_not_applied_to_its_successor(mirrors):
    await begin(mirrors, "abc", 1)
    recreate(mirrors.east)
    await write(mirrors, "defg")
    await commit(mirrors, 2)
    assert "recreated" in refusal(await move(mirrors.target))
    assert unread(mirrors.west) == "bc"
    await change_rule(mirrors, resume_at="earliest", resumed_ms=1)
    assert (await move(mirrors.target))["exact"]
    assert unread(mirrors.west) == "fg"


@pytest.mark.parametrize("fault", ["recreated", "truncated"])
async def test_no_failback_to_a_source_that_is_another_log_now(mirrors, fault):
    await begin(mirrors, "abc", 0)
    await move(mirrors.target)
    if fault == "recreated":
        recreate(mirrors.east)
    else:
        mirrors.east.cut_end("orders", 0, 0)
    await write(mirrors, "defg")
    await commit(mirrors, 3, "west")
    assert fault in refusal(await move(mirrors.source)).lower()
    assert unread(mirrors.east) == "defg"


@pytest.mark.long
@pytest.mark.parametrize("same_name", [True, False])
@pytest.mark.parametrize("later", ["c", "-c", "cdefghijklmnopqrst"])
async def test_a_synced_offset_does_not_pass_another_producer(
    mirrors, same_name, later, monkeypatch
):
    monkeypatch.setattr(offsets, "SPANS_MAX", 8)
    await begin(mirrors, "ab", 2, same_name=same_name)
    await write(mirrors, "X", "west")
    for letter in later:
        await write(mirrors, letter)
    await commit(mirrors, 2 + len(later))
    report, repeated = await move(mirrors.target), later.strip("-")
    assert unread(mirrors.west) == "X" + repeated
    assert (report["problems"], report["exact"]) == ([], False)
    assert report["may_repeat"] >= len(repeated)
    await commit(mirrors, 2)
    assert "1 records would be skipped" in refusal(await move(mirrors.source))


@pytest.mark.long_except("ab-d")
@pytest.mark.parametrize(("head", "expected"), [("ab", "d"), ("abX", "Xcd"), ("XY", "XYcd")])
async def test_records_from_before_mirroring_are_passed_only_if_the_source_has_them(
    mirrors, head, expected
):
    start(mirrors, same_name=True)
    mirrors.west.create(TopicSpec("orders", 1))
    await write(mirrors, head, "west")
    await write(mirrors, "ab")
    await change_rule(mirrors, resume_at="latest", resumed_ms=1)
    await write(mirrors, "cd")
    await commit(mirrors, 3)
    assert (await move(mirrors.target))["exact"] == (expected == "d")
    assert unread(mirrors.west) == expected


@pytest.mark.long
async def test_a_group_far_behind_in_a_transactional_topic_moves_exactly(mirrors, monkeypatch):
    monkeypatch.setattr(offsets, "SPANS_MAX", 8)
    await begin(mirrors, "-".join("abcdefghijklmnopqrstuvwxyz"), 14)
    assert (await move(mirrors.target))["exact"]
    assert unread(mirrors.west)[0] == "h"
    await commit(mirrors, 10, "west")
    expected = unread(mirrors.west)
    assert (await move(mirrors.source))["exact"]
    assert unread(mirrors.east) == expected


@pytest.mark.long
async def test_unread_records_that_the_copy_has_lost_prevent_a_move(mirrors):
    await begin(mirrors, "abcde", 1)
    mirrors.west.truncate(COPY, 0, 3)
    assert "2 records would be skipped, the first at offset 1" in refusal(
        await move(mirrors.target)
    )


@pytest.mark.long
async def test_a_reset_at_home_is_followed_but_a_commit_by_others_is_kept(mirrors):
    await begin(mirrors, "abcde", 4)
    await commit(mirrors, 1)
    assert unread(mirrors.west) == "bcde"
    await commit(mirrors, 3, "west")
    await commit(mirrors, 0)
    assert "3 offsets more in west" in refusal(await move(mirrors.target))
    assert mirrors.target.group_sync.state_counts() == [
        {"home": "east", "state": "failed", "groups": 1}
    ]


@pytest.mark.long
@pytest.mark.parametrize(("home", "other"), [("east", "west"), ("west", "east")])
async def test_an_offset_beyond_the_end_prevents_a_move(mirrors, home, other):
    await begin(mirrors, "abc", 3)
    if home == "west":
        await move(mirrors.target)
    await commit(mirrors, 100, other)
    assert "would be skipped" in refusal(
        await move(mirrors.target if other == "west" else mirrors.source)
    )


@pytest.mark.long
async def test_a_commit_past_a_transaction_marker_is_no_skip(mirrors):
    await begin(mirrors, "ab", 2)
    await write(mirrors, "-c")
    await commit(mirrors, 3, "west")
    assert (await move(mirrors.target))["exact"]
    assert unread(mirrors.west) == "c"


@pytest.mark.long
async def test_many_groups_move_at_once_on_a_slow_kafka(mirrors, monkeypatch):
    await begin(mirrors, "abc", 1)
    names, commits = [f"g{number}" for number in range(40)], MemoryGroups.commits
    mirrors.east.group_offsets.update({name: {("orders", 0): 2} for name in names})
    for node in (mirrors.source, mirrors.target):
        node.homes.learn(Home("g*", "east"))

    async def slow_commits(groups, name):
        await pause_s(0.5)
        return await commits(groups, name)

    monkeypatch.setattr(MemoryGroups, "commits", slow_commits)
    async with asyncio.timeout(SILENCE_S):  # virtual; then other nodes give up on this one
        answers = await asyncio.gather(
            *(mirrors.target.group_sync.rows(n, check=True) for n in names)
        )
    for name, (row,) in zip(names, answers, strict=True):
        assert row["group"] == name
        assert move_report([row], name, "east", "west")["exact"]


async def test_a_compacted_batch_that_was_joined_with_the_next_translates_exactly(mirrors):
    await begin(mirrors, "a-bcd", 3)
    assert [r.offset for r in mirrors.west.read(COPY, 0, 0, 4).records] == [0, 1, 2, 3]
    spans = mirrors.store().offset_map(("orders", 0)).spans
    spans[:] = [offsets.Span(0, 4, 0, 3), offsets.Span(4, 5, 3, 1)]  # as if `a-bc` were one batch
    assert (await move(mirrors.target))["exact"]
    assert unread(mirrors.west) == "cd"


@pytest.mark.long
async def test_a_backlog_beyond_the_check_is_not_called_exact(mirrors, monkeypatch):
    monkeypatch.setattr(move_check, "RECORDS_AHEAD", 2)
    await begin(mirrors, "a-b-c-d-e-f-g", 1)
    report = await move(mirrors.target)
    assert (report["problems"], report["exact"], report["may_repeat"]) == ([], False, 0)
    assert "not compared" in report["warnings"][0]


@pytest.mark.long
async def test_a_silent_home_is_unknown_and_an_idle_rule_has_a_row(mirrors):
    await begin(mirrors, "abc", 2)
    await mirrors.target.stored_homes.save(Home("bill.*", "east", 1))

    async def rows():
        answer = await mirrors.ask(mirrors.target, "/mirror/groups")
        return [*answer["groups"], *answer["unmatched"]]

    group, rule = await rows()
    assert (group["state"], rule["state"]) == ("synced", "no match")
    assert "regular expression" in rule["reason"]
    await mirrors.stop(mirrors.source, mirrors.target)
    assert [row["state"] for row in await rows()] == ["unknown", "unknown"]
    assert "east does not answer" in refusal(await move(mirrors.target))


@pytest.mark.long
async def test_a_group_may_be_removed_during_its_sync(mirrors, monkeypatch):
    await begin(mirrors, "abc", 1)
    node, commits = mirrors.target, MemoryGroups.commits

    async def removed_meanwhile(groups, name):
        if groups._cluster is mirrors.west:
            node.homes.learn(Home("g", "", 1))
        return await commits(groups, name)

    monkeypatch.setattr(MemoryGroups, "commits", removed_meanwhile)
    await commit(mirrors, 2)
    assert (await node.group_sync.rows(), unread(mirrors.west)) == ([], "bc")
    await mirrors.stop()  # raises what has ended a node


@pytest.mark.parametrize("topic", ["secret", "dwcp.state"])
async def test_no_hash_leaves_of_a_topic_that_may_not_leave(mirrors, topic):
    await begin(mirrors, "a", 1)
    mirrors.east.create(TopicSpec("secret", 1))
    inspector = mirrors.target.inspector
    with pytest.raises(QueryError, match="Residency"):
        await inspector.window("east", LogRange(topic, 0, 0))
    with pytest.raises(QueryError, match="Residency"):
        await inspector.checksum("east", LogRange(topic, 0, 0, 1), without_ids=False)
    assert await inspector.partitions("east", [topic]) == []


async def test_verify_asks_the_source_and_reports_what_is_not_copied(mirrors):
    await begin(mirrors, "abc", 1, same_name=True)
    assert (await verify(mirrors))["ok"]

    await change_rule(mirrors, paused=True)
    await write(mirrors, "de")
    result = await verify(mirrors)
    assert (result["ok"], result["records"], result["not_copied"][0]["offsets"]) == (False, 3, 2)

    recreate(mirrors.east)
    await write(mirrors, "xyz")
    assert (await verify(mirrors))["different"]

    await mirrors.stop(mirrors.source, mirrors.target)
    with pytest.raises(NodeError, match="no link from east"):
        await verify(mirrors)
