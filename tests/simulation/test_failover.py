"""A failover says what it would skip or repeat, and `verify` what is not copied.

In virtual time: the product's loops and HTTP handlers, logs in memory.
"""

import asyncio
import functools
import json
import random
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryGroups, MemoryLog
from dwcp.cli import mirror_verify
from schemas.errors import NodeError
from streams import topics
from streams.mirror import offsets
from streams.mirror.group_reports import move_report
from streams.mirror.groups import Home
from streams.mirror.io import move_check
from streams.mirror.io.inspector import LogRange
from streams.mirror.io.mirror import Mirror, MirrorSettings
from streams.mirror.io.queries import QueryError
from streams.mirror.rules import Rule
from streams.residency import Residency
from streams.web.mirror import add_routes
from streams.web.server.forwarding import SILENCE_S
from tests.harness.simulated.mirror import session
from tests.harness.virtual_time import run
from tests.harness.waiting import pause_s

NAMES = ("east", "west", "north")
COPY = "east.orders"


class World:
    """`orders` of east is mirrored to west and north; group `g` is at home in east."""

    def __init__(self, *, same_name=False, **link):
        self.kafka = {name: MemoryCluster(lambda: 0) for name in NAMES}
        self.east, self.west, _ = self.kafka.values()
        self.east.create(TopicSpec("orders", 1))
        self.topic = dict.fromkeys(NAMES, "orders" if same_name else COPY) | {"east": "orders"}
        self.nodes = {}
        for name, cluster in self.kafka.items():
            for spec in topics.topic_specs(topics.TopicSettings(1)):
                cluster.create(spec)
            residency = Residency(topics={"secret": ()})
            settings = MirrorSettings(name, sorted({*NAMES} - {name}), 1, residency=residency)
            rules = [] if name == "east" else [Rule("east", "orders", same_name)]
            self.nodes[name] = Mirror(settings, MemoryLog(cluster), rules, [Home("g", "east")])
        self.running = [asyncio.create_task(node.run()) for node in self.nodes.values()]
        self.links = [
            asyncio.create_task(session(random.Random(1), a, b, {0}, is_calm=True, **link))
            for a in self.nodes.values()
            for b in self.nodes.values()
            if a is not b
        ]

    async def write(self, letters, region="east"):
        """Write one record for each letter; `-` is an aborted one."""
        for letter in letters:
            record = NewRecord(letter.encode(), letter.encode(), (), 0)
            self.kafka[region].append(self.topic[region], 0, record, is_aborted=letter == "-")
        self.kafka[region].appended.set()
        await pause_s(3)

    async def commit(self, offset, region="east", metadata=""):
        tp = (self.topic[region], 0)
        await MemoryGroups(self.kafka[region]).commit("g", {tp: offset}, {tp: metadata})
        await pause_s(5)

    def recreate(self, region):
        self.kafka[region].recreate(self.topic[region])
        self.kafka[region].group_offsets.clear()  # as Kafka does

    async def change_rule(self, **fields):
        node = self.nodes["west"]
        await node.change("east", "orders", replace(node.rule("east", "orders"), **fields))
        await pause_s(15)

    def unread(self, region="west"):
        cluster, topic = self.kafka[region], self.topic[region]
        ((start, end),) = cluster.offsets(topic)
        offset = cluster.group_offsets.get("g", {}).get((topic, 0), start)
        return b"".join(r.value for r in cluster.read(topic, 0, offset, end).records).decode()

    async def move(self, region="west"):
        node = self.nodes[region]
        home = node.homes.region_of("g")
        report = move_report(await node.groups("g", check=True), "g", home, region)
        if not report["problems"]:
            await node.move(node.homes.moved("g", region, home))
            await pause_s(5)
        return report

    async def cut(self):
        for link in self.links:
            link.cancel()
        await asyncio.wait(self.links)

    async def get(self, region, path, _access=None):
        app, forwarder = web.Application(), Mock(ask_mirrors=AsyncMock(return_value=([], [])))
        add_routes(app, self.nodes[region], region, forwarder)
        request = make_mocked_request("GET", path, app=app)
        return json.loads((await (await app.router.resolve(request)).handler(request)).text)


def simulated(test):
    @functools.wraps(test)
    def in_virtual_time(**fixtures):
        async def whole():
            try:
                await test(**fixtures)
            finally:
                others = asyncio.all_tasks() - {asyncio.current_task()}
                for task in others:
                    task.cancel()
                await asyncio.wait(others)

        run(whole())

    return in_virtual_time


async def started(letters, offset, **options):
    world = World(**options)
    await world.write(letters)
    await world.commit(offset)
    return world


def refusal(report):
    assert not report["exact"]
    (problem,) = report["problems"]
    return problem


@pytest.mark.parametrize(("letters", "unread"), [("ab-cd", "cd"), ("xxxxx", "xx"), ("ab-", "")])
@simulated
async def test_a_move_through_three_regions_is_exact_and_keeps_metadata(letters, unread):
    world = await started(letters, 3)
    await world.commit(3, metadata="checkpoint")
    for region in ("west", "north", "east"):
        assert (await world.move(region))["exact"]
        assert world.unread(region) == unread
        assert [*world.kafka[region].group_metadata.values()] == ["checkpoint"]


@simulated
async def test_the_map_of_a_deleted_copy_is_not_applied_to_its_successor():
    world = await started("abcde", 5)
    world.east.truncate("orders", 0, 4)
    await world.change_rule(paused=True)
    world.recreate("west")
    assert "recreated" in refusal(await world.move())
    assert world.west.group_offsets == {}
    await world.change_rule(paused=False)
    assert (await world.move())["exact"]
    await world.write("fg")
    assert world.unread() == "fg"


@simulated
async def test_the_map_of_a_deleted_source_is_not_applied_to_its_successor():
    world = await started("abc", 1)
    world.recreate("east")
    await world.write("defg")
    await world.commit(2)
    assert "recreated" in refusal(await world.move())
    assert world.unread() == "bc"
    await world.change_rule(resume_at="earliest", resumed_ms=1)
    assert (await world.move())["exact"]
    assert world.unread() == "fg"


@pytest.mark.parametrize("fault", ["recreated", "truncated"])
@simulated
async def test_no_failback_to_a_source_that_is_another_log_now(fault):
    world = await started("abc", 0)
    await world.move()
    if fault == "recreated":
        world.recreate("east")
    else:
        world.east.cut_end("orders", 0, 0)
    await world.write("defg")
    await world.commit(3, "west")
    assert fault in refusal(await world.move("east")).lower()
    assert world.unread("east") == "defg"


@pytest.mark.parametrize("same_name", [True, False])
@pytest.mark.parametrize("later", ["c", "-c", "cdefghijklmnopqrst"])
@simulated
async def test_a_synced_offset_does_not_pass_another_producer(same_name, later, monkeypatch):
    monkeypatch.setattr(offsets, "SPANS_MAX", 8)
    world = await started("ab", 2, same_name=same_name)
    await world.write("X", "west")
    for letter in later:
        await world.write(letter)
    await world.commit(2 + len(later))
    report, repeated = await world.move(), later.strip("-")
    assert world.unread() == "X" + repeated
    assert (report["problems"], report["exact"]) == ([], False)
    assert report["may_repeat"] >= len(repeated)
    await world.commit(2)
    assert "1 records would be skipped" in refusal(await world.move("east"))


@pytest.mark.parametrize(("head", "unread"), [("ab", "d"), ("abX", "Xcd"), ("XY", "XYcd")])
@simulated
async def test_records_from_before_mirroring_are_passed_only_if_the_source_has_them(head, unread):
    world = World(same_name=True)
    world.west.create(TopicSpec("orders", 1))
    await world.write(head, "west")
    await world.write("ab")
    await world.change_rule(resume_at="latest", resumed_ms=1)
    await world.write("cd")
    await world.commit(3)
    assert (await world.move())["exact"] == (unread == "d")
    assert world.unread() == unread


@simulated
async def test_a_group_far_behind_in_a_transactional_topic_moves_exactly(monkeypatch):
    monkeypatch.setattr(offsets, "SPANS_MAX", 8)
    world = await started("-".join("abcdefghijklmnopqrstuvwxyz"), 14)
    assert (await world.move())["exact"]
    assert world.unread()[0] == "h"
    await world.commit(10, "west")
    expected = world.unread()
    assert (await world.move("east"))["exact"]
    assert world.unread("east") == expected


@simulated
async def test_unread_records_that_the_copy_has_lost_prevent_a_move():
    world = await started("abcde", 1)
    world.west.truncate(COPY, 0, 3)
    assert "2 records would be skipped, the first at offset 1" in refusal(await world.move())


@simulated
async def test_a_reset_at_home_is_followed_but_a_commit_by_others_is_kept():
    world = await started("abcde", 4)
    await world.commit(1)
    assert world.unread() == "bcde"
    await world.commit(3, "west")
    await world.commit(0)
    assert "3 offsets more in west" in refusal(await world.move())
    assert world.nodes["west"].group_sync.state_counts() == [
        {"home": "east", "state": "failed", "groups": 1}
    ]


@pytest.mark.parametrize(("home", "other"), [("east", "west"), ("west", "east")])
@simulated
async def test_an_offset_beyond_the_end_prevents_a_move(home, other):
    world = await started("abc", 3)
    if home == "west":
        await world.move()
    await world.commit(100, other)
    assert "would be skipped" in refusal(await world.move(other))


@simulated
async def test_a_commit_past_a_transaction_marker_is_no_skip():
    world = await started("ab", 2)
    await world.write("-c")
    await world.commit(3, "west")
    assert (await world.move())["exact"]
    assert world.unread() == "c"


@simulated
async def test_many_groups_move_at_once_on_a_slow_kafka(monkeypatch):
    world = await started("abc", 1)
    names, commits = [f"g{number}" for number in range(40)], MemoryGroups.commits
    world.east.group_offsets.update({name: {("orders", 0): 2} for name in names})
    for node in world.nodes.values():
        node.homes.learn(Home("g*", "east"))

    async def slow_commits(groups, name):
        await pause_s(0.5)
        return await commits(groups, name)

    monkeypatch.setattr(MemoryGroups, "commits", slow_commits)
    async with asyncio.timeout(SILENCE_S):  # virtual; then other nodes give up on this one
        answers = await asyncio.gather(*(world.nodes["west"].groups(n, check=True) for n in names))
    for name, (row,) in zip(names, answers, strict=True):
        assert row["group"] == name
        assert move_report([row], name, "east", "west")["exact"]


@simulated
async def test_a_compacted_batch_that_was_joined_with_the_next_translates_exactly():
    world = await started("a-bcd", 3)
    assert [r.offset for r in world.west.read(COPY, 0, 0, 4).records] == [0, 1, 2, 3]
    spans = world.nodes["west"]._slots.of("east", 0).map(("orders", 0)).spans
    spans[:] = [offsets.Span(0, 4, 0, 3), offsets.Span(4, 5, 3, 1)]  # as if `a-bc` were one batch
    assert (await world.move())["exact"]
    assert world.unread() == "cd"


@simulated
async def test_a_backlog_beyond_the_check_is_not_called_exact(monkeypatch):
    monkeypatch.setattr(move_check, "RECORDS_AHEAD", 2)
    report = await (await started("a-b-c-d-e-f-g", 1)).move()
    assert (report["problems"], report["exact"], report["may_repeat"]) == ([], False, 0)
    assert "not compared" in report["warnings"][0]


@simulated
async def test_a_move_from_an_older_release_works_but_promises_nothing():
    world = await started("abc", 2, capabilities=frozenset())
    report = await world.move()
    assert (report["problems"], report["exact"], report["may_repeat"]) == ([], False, None)
    assert world.unread() == "c"


@simulated
async def test_a_silent_home_is_unknown_and_an_idle_rule_has_a_row():
    world = await started("abc", 2)
    await world.nodes["west"].move(Home("bill.*", "east", 1))

    async def rows():
        answer = await world.get("west", "/mirror/groups")
        return [*answer["groups"], *answer["unmatched"]]

    group, rule = await rows()
    assert (group["state"], rule["state"]) == ("synced", "no match")
    assert "regular expression" in rule["reason"]
    await world.cut()
    assert [row["state"] for row in await rows()] == ["unknown", "unknown"]
    assert "east does not answer" in refusal(await world.move())


@simulated
async def test_a_group_may_be_removed_during_its_sync(monkeypatch):
    world = await started("abc", 1)
    node, commits = world.nodes["west"], MemoryGroups.commits

    async def removed_meanwhile(groups, name):
        if groups._cluster is world.west:
            node.homes.learn(Home("g", "", 1))
        return await commits(groups, name)

    monkeypatch.setattr(MemoryGroups, "commits", removed_meanwhile)
    await world.commit(2)
    assert (await node.groups(), world.unread()) == ([], "bc")
    assert not any(task.done() for task in world.running)


@pytest.mark.parametrize("topic", ["secret", "dwcp.state"])
@simulated
async def test_no_hash_leaves_of_a_topic_that_may_not_leave(topic):
    world = await started("a", 1)
    world.east.create(TopicSpec("secret", 1))
    inspector = world.nodes["west"].inspector
    with pytest.raises(QueryError, match="Residency"):
        await inspector.window("east", LogRange(topic, 0, 0))
    with pytest.raises(QueryError, match="Residency"):
        await inspector.checksum("east", LogRange(topic, 0, 0, 1), without_ids=False)
    assert await inspector.partitions("east", [topic]) == []


@simulated
async def test_verify_asks_the_source_and_reports_what_is_not_copied(monkeypatch):
    world = await started("abc", 1, same_name=True)
    monkeypatch.setattr(mirror_verify, "get_json", world.get)
    verify = functools.partial(mirror_verify._verify, "orders", "east", (None, "west"), None)
    assert (await verify())["ok"]

    await world.change_rule(paused=True)
    await world.write("de")
    result = await verify()
    assert (result["ok"], result["records"], result["not_copied"][0]["offsets"]) == (False, 3, 2)

    world.recreate("east")
    await world.write("xyz")
    assert (await verify())["different"]

    await world.cut()
    with pytest.raises(NodeError, match="no link from east"):
        await verify()
