"""Each way by which the mirror lets a topic, or something derived from it, leave asks the gate.

A test takes a way while `t` is unrestricted, and again once it must stay in east. Queries
are in test_query_gate.py.
"""

import pytest

from connectors.log import TopicSpec
from schemas.errors import LogError
from streams.mirror.inspection.inspector import LogRange
from streams.mirror.protocol.messages import request
from streams.mirror.registry.client import Registry
from streams.mirror.rules.rule import Rule
from streams.security.gate import Restrictions
from tests.harness.simulated.mirror_sessions import CAPABILITIES
from tests.harness.waiting import pause_s

STAYS = Restrictions({"t": ()})


def restrict(node, restrictions=STAYS):
    node.membership.residency.bind(restrictions)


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
        with pytest.raises(LogError, match="never leaves"):
            await mirrors.target.inspector.page("east", LogRange("t", 0, 0, 1))
