"""Each way by which the mirror lets a topic, or something derived from it, leave asks the gate.

A test takes a way while `t` is unrestricted, and again once it must stay in east.
"""

import pytest

from connectors.log import TopicAcl, TopicSpec
from schemas.errors import LogError
from streams.mirror.groups.homes import Home
from streams.mirror.inspection.hashing import WHOLE
from streams.mirror.protocol.messages import request
from streams.mirror.registry.client import Registry
from streams.mirror.rules.rule import Rule
from streams.security.gate import Restrictions
from tests.harness.simulated.mirror_clusters import SOURCE
from tests.harness.simulated.mirror_sessions import CAPABILITIES
from tests.harness.waiting import pause_s

STAYS = Restrictions({"t": ()})
ACL = ("t", False, "User:reader", "*", "READ", True)
RANGE = {"range": ["t", 0, 0, 1]}
TABLE = {"hashing": WHOLE.to_json(), "since_ms": None, "left_out": [], "within_s": 5}
QUERIES = {
    "window": RANGE | {"limit": 1},
    "page": RANGE,
    "bounds": RANGE,
    "offsets_at": RANGE | {"times_ms": [0]},
    "checksum": RANGE | {"without_ids": False},
    "describe": {"topic": "t"},
    "readers": {"topic": "t"},
    "retained": {"topic": "t", "partitions": [0], "since_ms": None},
    "table_sum": RANGE | TABLE,
    "table": {"topic": "t", "partition": 0, "since_ms": None},
    "handover": {"topic": "t"},
    "failback_ranges": {"topic": "t", "partition": 0},
    "internal_ends": {"topic": "t"},
}
LISTS = {
    "partitions": ({"topics": ["t"]}, "high_watermark"),
    "absent": ({"topics": ["t2"]}, "t2"),
    "consumers": ({"topics": ["t"]}, "('t', 0, 1)"),
    "authorizer": ({}, "User:reader"),
    "promoted": ({"pattern": "*", "for_failback": True}, "'others': ['t']"),
    "groups": ({"patterns": ["g"], "is_fresh": True, "versions": []}, "private"),
}


def restrict(node, restrictions=STAYS):
    node.membership.residency.bind(restrictions)


async def answer(pair, kind, query):
    try:
        return str(await pair.target.inspector.queries.ask("east", kind, query))
    except LogError as error:
        return str(error)


@pytest.mark.parametrize("kind", QUERIES)
async def test_a_query_about_the_topic_is_refused(pair, kind):
    await pause_s(1)
    pair.write("a")
    assert "never leaves" not in await answer(pair, kind, QUERIES[kind])
    restrict(pair.source)
    assert "never leaves" in await answer(pair, kind, QUERIES[kind])


@pytest.mark.parametrize("kind", LISTS)
async def test_a_list_leaves_the_topic_out(sessions, kind):
    query, shown = LISTS[kind]
    east = sessions.east
    east.create(TopicSpec("t", 1))
    east.write("t", "a")
    east.group_offsets["g"] = {SOURCE: 1}
    east.group_metadata["g", SOURCE] = "private"
    east.has_authorizer = True
    east.acls = {TopicAcl(*ACL)}
    node = sessions.start("east", [Rule("west", "*")], [Home("g", "east")])
    await pause_s(1)
    handler = node.inspector.queries.handlers[kind]

    assert shown in str(await handler("west", query))
    restrict(node, Restrictions({"t*": ()}))
    assert shown not in str(await handler("west", query))


async def test_stranded_records_stay_although_their_hashes_may_go(pair):
    """East holds a copy of west's topic, and has written to it."""
    pair.east.create(TopicSpec("west.t", 1))
    query = {"range": ["west.t", 0, 0, 1], "limit": 1}
    await pause_s(1)
    restrict(pair.source, Restrictions({"west.t": ()}))

    assert "never leaves" not in await answer(pair, "window", query)
    assert "never leaves" in await answer(pair, "page", query)


async def test_a_running_session_ships_no_further_record_and_resumes(pair):
    await pair.mirror("a")
    restrict(pair.source)
    pair.write("b")
    assert (await pair.settled())["state"] == "stopped"
    assert pair.copied() == "a"

    restrict(pair.source, Restrictions())
    assert (await pair.settled())["state"] == "up"
    assert pair.copied() == "a b"


@pytest.mark.parametrize("is_standby", [False, True], ids=["mirrored", "stranded"])
async def test_schemas_stay_with_their_topic(sessions, is_standby):
    class OneSchema(Registry):
        async def _ask(self, _method, path, *_, **__):
            if path.startswith("/schemas/ids/"):
                return [{"subject": "t-value", "version": 1}]
            return [1] if "/versions?" in path else {"id": 1, "version": 1, "schema": "private"}

    rules = [Rule("west", "t", same_name=True)] if is_standby else []
    node = sessions.start("east", rules, registry=OneSchema("east"))
    node.rules.same_named.add("west/t")
    answers, sources = [], []
    sessions.run(node.ship("west", (answers.append, None), sources.append, CAPABILITIES), node)
    await pause_s(1)

    async def described():
        answers.clear()
        sources[0].on_request(request(schemas=[{"topic": "t", "is_key": False, "number": 1}]))
        await pause_s(1)
        return str(answers)

    assert "private" in await described()
    restrict(node)
    assert "private" not in await described()


@pytest.mark.parametrize("kind", ["direct", "fallback"])
async def test_a_reader_of_the_sources_kafka_obeys_what_that_stores(mirrors, kind):
    """West has no rule, and has never had a link."""
    mirrors.east.create(TopicSpec("t", 1))
    mirrors.east.create(TopicSpec("free", 1))
    mirrors.write("a")
    mirrors.east.write("free", "b")
    mirrors.configs["west"] = {"topics": [{"from": "east", "topic": "*"}]}
    mirrors.source = mirrors.start("east", residency={"topics": {"t": []}})
    await mirrors.joined()
    if kind == "direct":
        mirrors.target = mirrors.start_direct("west", "east")
    else:
        fallback = {"after_s": 1, "kafka": mirrors.addresses("east")}
        mirrors.target = mirrors.start("west", fallback=fallback)
    await pause_s(8)

    assert mirrors.west.values("east.free") == "b"
    assert not mirrors.west.has("east.t", 0)
    assert "never leaves" in mirrors.row()["reason"]
    if kind == "direct":
        assert "never leaves" in await answer(mirrors, "page", RANGE)
