"""A restriction stays with a mirror topic until its origin loosens it.

`payments` of a goes to b. No other region has a rule for it, and only nodes have a directory.
"""

import asyncio
import time
from dataclasses import replace

import pytest

from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryLog
from connectors.regions import claim_region
from streams import topics
from streams.mirror.model.origin_rules import ORIGINS, OriginRule
from streams.mirror.rules.rule import Rule
from streams.mirror.rules.topic_gate import Use
from streams.mirror.topics.origin_store import OriginStore
from streams.security.copy_notices import digest
from streams.security.gate import Restrictions, Topic
from streams.security.io.notices import read_notices
from streams.security.residency import Residency
from streams.service_logs.io.settings import LogSettings
from streams.service_logs.membership import LogMembership
from streams.settings_topic import SettingsView, key_of
from streams.web.server.residency import ResidencyGate
from tests.harness.memory_region import new_cluster
from tests.harness.simulated.lost_region import Loss
from tests.harness.simulated.mirror_routes import values
from tests.harness.simulated.mirror_sessions import CAPABILITIES
from tests.harness.simulated.mirrormaker import left_by_mirrormaker
from tests.harness.simulated.topology import federate, simulated
from tests.harness.waiting import pause_s

COPY = "a.payments"
NAMES = {COPY: {}, "payments": {"same_name": True}, "fees": {"rename": "fees"}}
EARLIER_RELEASE = CAPABILITIES - {"mirror-origins"}


def only(*regions):
    return Restrictions({"payments": regions})


class Line:
    """Regions that each mirror from the one before."""

    def __init__(self, sessions):
        self.sessions = sessions
        self.kafka = {name: sessions.add_region(name) for name in "abcd"}
        self.nodes = {}
        self.kafka["a"].create(TopicSpec("payments", 1))
        self.kafka["a"].write("payments", "first")

    async def start(self, region, source="", *rules, restrictions=None, **options):
        """Start or restart a region; its only peer is its source."""
        await self.stop(region)
        residency = Residency()
        residency.bind(restrictions or Restrictions())
        node = self.sessions.start(region, rules, peers=tuple(source), residency=residency)
        node.membership.residencies = lambda: dict.fromkeys(source)
        self.nodes[region] = node
        if source:
            self.sessions.link(self.nodes[source], node, **options)
        return node

    async def stop(self, *regions):
        for region in self.nodes.keys() & regions:
            await self.sessions.stop(self.nodes.pop(region))

    async def copy(self, restrictions, **options):
        await self.start("a", restrictions=restrictions)
        await self.start("b", "a", Rule("a", "payments", **options))
        await pause_s(3)

    async def mirrored(self, region, source, topic="*"):
        """Let a region mirror, and return all that its topics then hold."""
        await self.start(region, source, Rule(source, topic))
        await pause_s(3)
        return self.held(region)

    def held(self, region):
        kafka = self.kafka[region]
        return " ".join(kafka.values(topic) for topic in sorted(kafka.user_topics()))

    async def rule(self, restrictions, wait_s=12):
        self.nodes["a"].membership.residency.bind(restrictions)
        await pause_s(wait_s)

    def refusal(self, region, topic, target):
        return self.nodes[region].gate.refusal(topic, target, Use.SUMMARY)

    def stored_rules(self, region):
        records = {key_of(r): r.value for r in self.kafka[region].records(topics.SETTINGS)}
        return [key for key in records if key.startswith(ORIGINS) and records[key]]

    def lose_settings(self, region, prefixes=""):
        kafka = self.kafka[region]
        kept = [r for r in kafka.records(topics.SETTINGS) if not key_of(r).startswith(prefixes)]
        kafka.recreate(topics.SETTINGS)
        for record in kept:
            kafka.append(topics.SETTINGS, 0, NewRecord(record.key, record.value))


@pytest.fixture
def line(sessions):
    return Line(sessions)


@pytest.mark.long
@simulated
async def test_a_copy_stays_after_its_origin_is_removed_from_the_peers():
    regions = await federate(["ab", "bc"], partition_count=1)
    a, b, c = regions
    for region in regions:
        region.configure(mirror={"enabled": True}, residency={"topics": {"payments": ["b"]}})
    b.configure(mirror={"topics": [{"from": "a", "topic": "payments"}]})
    c.configure(mirror={"topics": [{"from": "b", "topic": "*"}]})
    for topic, cluster in (("payments", a.cluster), ("free", b.cluster)):
        cluster.create(TopicSpec(topic, 1))
        cluster.append(topic, 0, NewRecord(b"k", b"first"))
    await regions.start()
    await regions.until(lambda: values(b, COPY), 20, "copy")

    a.kill()
    b.kill()
    b.peers.remove("a")
    b.configure(mirror={"topics": []})
    b.cluster.append("free", 0, NewRecord(b"k", b"second"))
    await regions.start("b")
    await regions.until(lambda: len(values(c, "b.free")) == 2, 20, "mirror")
    await regions.sleep(3)

    assert values(c, f"b.{COPY}") == []
    (row,) = (row for row in c.node.mirror.to_json() if row["topic"] == COPY)
    assert "payments may only go to b (it is a copy of a topic of a)" in row["reason"]


@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize(("restrictions", "held"), [(only("b"), ""), (Restrictions(), "first")])
async def test_a_copy_without_rule_and_peer_goes_only_where_its_origin_allowed(
    line, name, restrictions, held
):
    await line.copy(restrictions, **NAMES[name])
    await line.stop("a")
    await line.start("b")

    assert line.held("b") == "first"
    assert await line.mirrored("c", "b", name) == held


async def test_the_rule_is_stored_before_the_first_record(line):
    kafka, stored = line.kafka["b"], []
    append = kafka.append

    def watching(topic, *arguments, **options):
        if topic == COPY:
            stored.append(line.stored_rules("b"))
        return append(topic, *arguments, **options)

    kafka.append = watching
    await line.copy(only("b"))

    assert stored[0] == [f"{ORIGINS}{COPY}/{kafka.topic_id(COPY)}/a/payments"]


async def test_a_chain_passes_on_the_first_origins_rule_and_its_changes(line):
    await line.copy(only("b", "c"))
    assert await line.mirrored("c", "b", COPY) == "first"
    assert await line.mirrored("d", "c", f"b.{COPY}") == ""

    await line.rule(only("b", "c", "d"), 18)
    assert line.held("d") == "first"

    await line.rule(only("b", "c"), 0)
    line.kafka["a"].write("payments", "second")
    await pause_s(3)
    assert (line.held("c"), line.held("d")) == ("first second", "first")


@pytest.mark.parametrize("has_rule", [True, False])
async def test_a_copy_that_nothing_fills_follows_its_origin(line, has_rule):
    await line.copy(Restrictions())
    if not has_rule:
        await line.start("b", "a")

    await line.rule(only())
    assert "never leaves" in line.refusal("b", COPY, "c")
    assert [*line.nodes["b"].gate.misplaced()] == [COPY]

    await line.rule(only("b", "c"))
    assert not line.refusal("b", COPY, "c")
    assert line.refusal("b", COPY, "d")
    assert not line.nodes["b"].gate.misplaced()


async def test_an_older_word_of_a_region_in_between_loosens_nothing(line):
    await line.copy(Restrictions())
    await line.mirrored("c", "b", COPY)
    await line.sessions.stop(line.nodes["a"], line.nodes["b"])
    c = line.nodes["c"]
    for restrictions in (Restrictions(), only("b", "c")):
        c.membership.residencies = lambda rules=restrictions: {"a": Residency(rules.topics)}
        await pause_s(6)
    c.membership.residencies = lambda: {"b": None}
    await pause_s(6)

    assert line.refusal("c", f"b.{COPY}", "d")


async def test_a_promoted_copy_keeps_its_rule_but_may_go_home(line):
    await line.copy(only("b"), same_name=True)
    b = line.nodes["b"]
    await b.rule_store.save([replace(b.rules.get("a", "payments"), promoted=True, paused=True)])
    await pause_s(6)
    line.kafka["b"].write("payments", "local")

    assert await line.mirrored("c", "b") == ""
    assert "may only go to b" in line.refusal("b", "payments", "c")
    assert ResidencyGate(b.membership, b.gate.copy_refusal).refusal(Topic("payments"), "c")
    assert not b.gate.refusal("payments", "a", Use.MIRROR)


async def test_a_topic_that_a_user_has_made_anew_is_no_copy(line):
    await line.copy(only("b"), same_name=True)
    await line.start("b")
    line.kafka["b"].recreate("payments")
    line.kafka["b"].write("payments", "own")
    await pause_s(11)

    assert await line.mirrored("c", "b") == "own"
    assert not line.stored_rules("b")


async def test_an_origin_of_an_earlier_release_is_judged_by_the_directory(line):
    await line.start("a", restrictions=only("b"))
    b = await line.start("b", "a", Rule("a", "payments"), capabilities=EARLIER_RELEASE)
    b.membership.residencies = lambda: {"a": None}
    await pause_s(3)
    assert "has not announced" in line.refusal("b", COPY, "c")

    b.membership.residencies = lambda: {"a": Residency(only("b").topics)}
    await pause_s(6)
    await line.start("b")
    assert await line.mirrored("c", "b") == ""
    assert line.held("b") == "first"


@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize("lost", ["mirror-origin", ""], ids=["never stored", "all lost"])
async def test_a_copy_without_a_stored_rule_gets_it_before_it_is_served(line, name, lost):
    await line.copy(only("b"), **NAMES[name])
    await line.stop("a", "b")
    line.lose_settings("b", lost)
    b = await line.start("b")
    b.membership.residencies = lambda: {"a": Residency(only("b").topics)}

    assert await line.mirrored("c", "b", name) == ""
    assert len(line.stored_rules("b")) == 1


async def test_a_copy_that_an_older_node_has_marked_gets_its_rule(line):
    await line.copy(only("b"))
    await line.stop("a", "b")
    line.lose_settings("b", ORIGINS)
    line.kafka["b"].recreate(topics.MIRROR)
    await line.start("b", restrictions=only("b"))

    assert await line.mirrored("c", "b") == ""


async def test_a_running_node_stores_lost_rules_again(line):
    await line.copy(only("b"))
    await line.stop("a")
    await line.start("b")
    await pause_s(1)
    line.lose_settings("b")
    line.kafka["b"].recreate(topics.MIRROR)
    await pause_s(12)
    await line.start("b")

    assert await line.mirrored("c", "b") == ""


async def test_no_record_follows_a_rule_that_cannot_be_stored(line, monkeypatch):
    await line.copy(Restrictions())
    append = MemoryLog.append

    async def without_settings(log, topic, *arguments):
        return await append(log, "missing" if topic == topics.SETTINGS else topic, *arguments)

    with monkeypatch.context() as patch:
        patch.setattr(MemoryLog, "append", without_settings)
        await line.rule(only("b"), 0)
        line.kafka["a"].write("payments", "second")
        await pause_s(3)
        assert line.held("b") == "first"
    await pause_s(6)
    assert line.held("b") == "first second"


@pytest.mark.parametrize("topic", [topics.MERGED, topics.LOG, topics.KEYS, "dwcp.wal.raft"])
async def test_copies_of_own_topics_keep_their_rules(line, topic):
    if not line.kafka["a"].has(topic, 0):
        line.kafka["a"].create(TopicSpec(topic, 1))
    line.kafka["a"].write(topic, "first")
    await line.start("a", restrictions=Restrictions({"dwcp.wal.*": ["b"]}, {"patients": ["b"]}))
    await line.start("b", "a", Rule("a", topic))
    await pause_s(3)
    await line.start("b")

    assert line.held("b") == "first"
    assert await line.mirrored("c", "b", f"a.{topic}") == ""


async def test_a_copy_of_a_log_keeps_the_rules_of_former_origins(line):
    """Only the log's members have told them, as with a tunnel or an earlier release."""
    topic = "dwcp.wal.raft"
    line.kafka["a"].create(TopicSpec(topic, 1))
    line.kafka["a"].write(topic, "first")
    await line.start("a")
    b = await line.start("b", "a", Rule("a", topic))
    await b.settings_view.save({f"inherited-residency/{topic}/d": ["a", "b", "d"]})
    await pause_s(3)

    assert line.held("b") == "first"
    assert await line.mirrored("c", "b", f"a.{topic}") == ""


async def test_a_copy_of_merged_state_keeps_the_rules_of_all_its_writers(line):
    line.kafka["a"].create(TopicSpec(topics.MERGED, 1))
    line.kafka["a"].write(topics.MERGED, "first")
    a = await line.start("a")
    a.membership.residencies = lambda: {"d": Residency(key_spaces={"patients": ["a", "b"]})}
    await line.start("b", "a", Rule("a", topics.MERGED))
    await pause_s(3)
    await line.start("b")
    await pause_s(1)

    assert line.held("b") == "first"
    assert "(a rule of d)" in line.refusal("b", f"a.{topics.MERGED}", "c")


async def test_health_names_a_copy_that_its_origin_no_longer_allows(regions):
    async def held():
        status = await regions.ask(regions.target, "/status")
        return [one for one in status["problems"] if one["kind"] == "restricted_data_held"]

    await regions.joined()
    await regions.mirror("a")
    assert not await held()

    await regions.stop(regions.source)
    regions.source = regions.start("east", residency={"topics": {"t": []}})
    regions.connect()
    await pause_s(15)
    (problem,) = await held()
    assert "east.t" in problem["cause"]
    assert regions.copied() == "a"

    regions.west.delete("east.t")
    await pause_s(15)
    assert not await held()


@pytest.mark.long("test_a_promoted_copy_keeps_its_rule_but_may_go_home")
async def test_a_restricted_topic_fails_over_and_back(mirrors):
    mirrors.world["east"].configure(residency={"topics": {"t": ["west"]}})
    loss = Loss(mirrors, is_direct=False)
    await loss.begin("a")
    await loss.lose("S", "b")
    assert "may only go to west" in mirrors.target.gate.refusal("t", "north", Use.MIRROR)

    assert (await loss.come_back(stranded="replay")).ok
    assert loss.read("east") == "a S b S"
    assert "may only go to west" in mirrors.target.gate.refusal("t", "north", Use.SUMMARY)


async def test_a_copy_that_mirrormaker_made_inherits_the_rule(pair):
    pair.source.membership.residency.bind(Restrictions({"t": ["west"]}))
    left_by_mirrormaker(pair, "a b", "a", 1)
    await pair.mirror("")
    assert pair.copied() == "a b"

    await pair.stop()
    west = pair.start("west", peers=())
    await pause_s(1)
    assert "may only go to west" in west.gate.refusal("east.t", "north", Use.MIRROR)


@pytest.mark.long("the tests of the gate")
@simulated
async def test_many_rules_cost_a_listing_of_many_topics_little():
    """A node lists and follows them every few seconds, without a pause for other work."""
    rules = {f"team{number}.*": ["b"] for number in range(300)}
    regions = await federate(["ab"], partition_count=1)
    for region in regions:
        region.configure(mirror={"enabled": True}, residency={"topics": rules})
    await regions.start()
    gate = regions["b"].node.mirror.gate
    await regions.until(lambda: gate.federation().get("a"), 20, "directory")
    copies = [f"a.team{number % 300}.{number}" for number in range(1_000)]

    def listing_s():
        began_s = time.process_time()
        for copy in copies:
            assert "may only go to b" in gate.refusal(copy, "c", Use.MIRROR)
        return time.process_time() - began_s

    assert min(listing_s(), listing_s()) < 1


@pytest.mark.parametrize("value", [b"{", b"{}"])
async def test_an_unreadable_rule_is_taken_from_the_directory_again(line, value):
    await line.copy(only("b"), same_name=True)
    b = line.nodes["b"]
    await b.rule_store.save([replace(b.rules.get("a", "payments"), promoted=True, paused=True)])
    await pause_s(6)
    await line.stop("a", "b")
    (key,) = line.stored_rules("b")
    line.lose_settings("b", ORIGINS)
    line.kafka["b"].append(topics.SETTINGS, 0, NewRecord(key.encode(), value))
    b = await line.start("b")
    b.membership.residencies = lambda: {"a": Residency(only("b").topics)}

    assert await line.mirrored("c", "b") == ""


async def test_a_reader_of_the_sources_kafka_obeys_the_directory(line):
    """A source of an earlier release stores no restrictions."""
    b = await line.start("b")
    b.membership.residencies = lambda: {"a": Residency(only().topics)}

    assert "never leaves" in b.gate_of("a", b.marks, ()).refusal("payments", "b", Use.MIRROR)


@simulated
async def test_a_node_that_missed_a_copy_s_rule_keeps_it_while_no_broker_leads_the_settings():
    regions = await federate(["ab", "bc"], partition_count=1)
    a, b, c = regions
    for region in regions:
        region.configure(mirror={"enabled": True}, gossip={"enabled": False})
    c.configure(mirror={"topics": [{"from": "b", "topic": name} for name in (COPY, "free")]})
    b.configure(mirror={"topics": [{"from": "a", "topic": "payments"}]})
    for topic, cluster in (("payments", a.cluster), ("free", b.cluster)):
        cluster.create(TopicSpec(topic, 1))
        cluster.append(topic, 0, NewRecord(b"k", b"first"))
    await regions.start()
    await regions.until(lambda: values(c, f"b.{COPY}"), 20, "copy of the copy")

    regions.cut("a", "b")
    released = asyncio.Event()

    async def hold_settings(call):
        if topics.SETTINGS in call.arguments:
            await released.wait()

    b.node.on_call = hold_settings
    await regions.sleep(2)
    other_node = OriginStore(view := SettingsView(b.open_log()), dict)
    await view.load()
    await other_node.hear("a", {"payments": [OriginRule.of("a", "payments", only("b"))]})
    b.cluster.leaderless.add((topics.SETTINGS, 0))
    released.set()
    for topic in (COPY, "free"):
        b.cluster.append(topic, 0, NewRecord(b"k", b"second"))
    await regions.until(lambda: len(values(c, "b.free")) == 2, 20, "mirror")
    await regions.sleep(2)

    assert len(values(c, f"b.{COPY}")) == 1
    assert "dwcp.settings" in b.node.mirror.gate.refusal(COPY, "c", Use.SUMMARY)

    b.cluster.leaderless.clear()
    await regions.until(
        lambda: "only go to b" in b.node.mirror.gate.refusal(COPY, "c", Use.SUMMARY), 20, "the rule"
    )
    await other_node.hear("a", {"payments": [OriginRule.of("a", "payments", only("b", "c"))]})
    await regions.until(lambda: len(values(c, f"b.{COPY}")) == 2, 40, "the allowed record")


async def test_the_rule_of_a_service_log_has_a_notice_too():
    log, topic = MemoryLog(new_cluster()), f"{topics.SERVICE_LOGS}vms"
    await claim_region(log, "b")
    settings = LogSettings("b", SettingsView(log), Residency(), lambda _: None)
    origins = OriginStore(settings.view, dict)

    await settings.merge("vms", LogMembership(residency={"a": frozenset("ab")}), "a")
    (rule,) = origins.rules.of(topic)
    assert (await read_notices(log)).copies == {digest(topic): {rule.digest}}

    await settings.merge("vms", LogMembership(residency={"a": None}), "a")
    assert (await read_notices(log)).copies == {}
