"""Problems, the ages behind them, and the verdict that follows from them."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from unittest.mock import Mock

import pytest

from dwcp.config.access import WebConfig
from dwcp.config.region import parse_config
from dwcp.node.access import web_tls
from dwcp.node.health import certificates
from dwcp.node.health.links import link_problems
from dwcp.node.health.outages import SILENT_MS, Silences
from dwcp.node.health.reach import ReachHealth
from dwcp.node.health.readiness import not_ready
from dwcp.node.region_node import RegionNode
from streams.consensus.agent import GroupAgent
from streams.links.reach import Direction, Gap, Unreached
from streams.links.status import ReceiverStatus, SenderStatus
from streams.monitoring.ages import AgeLimit, Backlogs, Positions
from streams.monitoring.causes import first_causes
from streams.monitoring.health import ALIKE_SHOWN, verdict_of
from streams.monitoring.problems import NODE, Problem, ProblemKind, Severity, link_with
from streams.state.gossip.status import OriginRoute, Reason
from streams.web.console.problems import briefed_outages, region_outages
from tests.harness.certs import Certificates
from tests.harness.statuses import health

UP = SenderStatus("us", "us:1", state="up", units=500)


def links(*outgoing, incoming=()):
    return health(link_problems(outgoing, incoming, []))


def refused(peer):
    return SenderStatus(peer, f"{peer}:2", state="refused", error="partition_count")


def test_links_have_failed_once_no_peer_is_reached():
    assert links(UP, refused("us")) == {}
    assert links(UP, refused("ap")) == {"links": ("degraded", "ap: partition_count")}
    assert links(refused("ap")) == {"links": ("failed", "ap: partition_count")}


def test_only_a_peer_that_does_not_answer_points_at_the_firewall():
    silent = SenderStatus("us", "us:1", state="down", error="PeerSilent")

    rows = [problem.to_json() for problem in link_problems([silent, refused("ap")], [], [])]

    advice = {row["kind"]: "firewall" in row["remedy"] for row in rows}
    assert advice == {"link_down": True, "link_refused": False}


def test_a_peer_that_is_too_old_is_named_until_it_links():
    caller = ReceiverStatus("us", state="refused", error="node us-1 of us is too old")

    assert "us-1 of us is too old" in links(refused("us"), incoming=[caller])["links"][1]
    assert links(UP, incoming=[caller]) == {}


def test_a_consequence_names_its_first_cause_and_hides_no_other_problem():
    down = SenderStatus("us", "us:1", state="down", error="PeerSilent")
    beyond = OriginRoute("ap", "down", reason=Reason("no neighbour receives them"), partitions=(0,))
    topic = Problem("mirror", ProblemKind.TOPIC_NOT_MIRRORED, Severity.DEGRADED, "stopped")
    cut_off = [replace(topic, cause=f"t{n}", needs=(link_with("ap"),)) for n in range(30)]

    rows = verdict_of([*cut_off, topic, *link_problems([down], [], [beyond], {"ap": "us"})])[
        "problems"
    ]

    causes = [(row["cause"], row.get("consequences")) for row in first_causes(rows)]
    assert causes == [("us: PeerSilent", 31), ("stopped", None)]
    assert {row.get("follows_from") for row in rows} == {None, "link_down/us"}


def test_problems_that_explain_each_other_are_both_shown():
    one = Problem("links", ProblemKind.NO_ROUTE, Severity.DEGRADED, "")
    pairs = (("us", "ap"), ("ap", "us"))
    problems = [replace(one, breaks=(link_with(a),), needs=(link_with(b),)) for a, b in pairs]

    assert len(first_causes(verdict_of(problems)["problems"])) == 2


def test_no_usual_remedy_needs_the_manual():
    remedies = [
        Problem(NODE, kind, Severity.WARNING, "").to_json()["remedy"] for kind in ProblemKind
    ]

    assert [remedy for remedy in remedies if ".md" in remedy] == []


def test_a_silence_counts_once_it_lasts_and_from_when_the_region_was_heard():
    silences = Silences()
    assert silences.of(["us", "ap"], {"ap"}, 0) == silences.of(["us", "ap"], {"ap"}, 1_000) == []

    found = silences.of(["us", "ap"], {"us", "ap"}, 1_000 + SILENT_MS)

    assert [one[1:] for one in found] == [("us", 1_000, True), ("ap", 0, False)]


def test_the_console_blames_no_region_that_a_sibling_reaches_or_that_answers_it():
    outage = {"region": "us", "standby": "eu", "problem": "link_down/us", "is_only_kafka": False}
    outage |= {"since_ms": 0, "was_heard": True, "topics": 1}
    cut_off = {"region": "eu", "outages": [outage], "links": []}
    linked = {"outages": [], "links": [{"from": "us", "to": "eu", "state": "up"}]}

    assert (len(region_outages([cut_off])), region_outages([cut_off, linked])) == (1, [])
    (shown,) = briefed_outages([cut_off, {"region": "us", "outages": []}], [], 9_000)
    assert shown["briefing"]["title"] == "The link between us and eu is down"


def test_the_console_advises_no_failover_once_another_region_has_taken_over():
    outage = {"region": "us", "problem": "link_down/us", "is_only_kafka": False}
    outage |= {"since_ms": 0, "was_heard": True, "topics": 1}
    takeover = {"at_ms": 1, "parts": ["topics"], "unfinished": []}
    second = {"region": "ap", "outages": [outage | {"standby": "ap"}]}
    first = {"region": "eu", "outages": [outage | {"standby": "eu", "takeover": takeover}]}

    for views in ([second, first], [first, second]):
        (shown,) = briefed_outages(views, [], 9_000)
        assert shown["briefing"]["title"] == "eu has taken over from us"


def test_refused_units_degrade_the_encoding():
    link = SenderStatus("us", "us:1", state="up", units=500, rewinds=50)
    assert links(link) == {"encoding": ("degraded", "us could not decode 50 of 500 units")}


def test_a_gap_counts_once_it_lasts_and_only_warns_without_state():
    reach = ReachHealth("eu")
    gap = Unreached("us", Direction.OUT, (0, 1, 2, 5), Gap.NODE_UNREACHED, "us-2", "refused")

    assert not [*reach.gap_problems([gap], {"eu"}, 0)]
    (problem,) = reach.gap_problems([gap], {"eu"}, 10)
    assert problem.severity == "degraded"
    assert "partitions 0-2,5: its node us-2" in problem.cause
    assert [problem.severity for problem in reach.gap_problems([gap], {"us"}, 11)] == ["warning"]


async def test_modules_name_their_causes_unless_they_are_off():
    node = RegionNode(parse_config({"region": "eu", "link": {"enabled": False}}))
    modules = {module.health_name: module for module in node._modules}
    modules["links"].ends.outgoing = lambda: [refused("us")]
    modules["links"].exchange.digests.contradictions["us"] = 1
    modules["mirror"].mirror.unwritten_topics = lambda: {"heartbeats": "denied"}
    modules["placement"]._placements = Mock(troubles={"jobs": "no answer"})

    assert {(row["module"], row["cause"]) for row in node.status()["problems"]} == {
        ("state", "state differs from that of us"),
        ("state", "partitions are being loaded"),
        ("mirror", "heartbeats is not written: denied"),
        ("placement", "jobs: no answer"),
    }


async def test_a_group_that_does_not_answer_has_failed():
    agent = GroupAgent("regional-0", Mock(), "eu-1", "")
    assert health(agent.problems()) == {"consensus": ("failed", "regional-0: it is starting")}


def test_a_node_that_loads_its_first_partitions_has_not_failed():
    no_kafka = Problem("kafka", ProblemKind.KAFKA_UNREADABLE, Severity.DEGRADED, "no answer")

    assert not_ready([], has_state=True, holds_partitions=False).severity == "degraded"
    assert not_ready([no_kafka], has_state=True, holds_partitions=False).severity == "failed"
    assert not_ready([], has_state=False, holds_partitions=False).severity == "unknown"


@pytest.mark.parametrize(
    ("severity", "verdict", "modules"),
    [("warning", "ok", []), ("unknown", "unknown", []), ("degraded", "degraded", ["kafka"])],
)
def test_the_verdict_is_the_worst_severity(severity, verdict, modules):
    problems = [Problem(NODE, ProblemKind.OTHER, Severity(severity), "cause")]
    assert (verdict_of(problems)["health"], [*health(problems)]) == (verdict, modules)


def test_many_problems_of_one_kind_hide_no_other():
    risk = Problem("links", ProblemKind.ADDRESS_DOWN, Severity.WARNING, "risk")
    topic = Problem("mirror", ProblemKind.TOPIC_TOO_OLD, Severity.DEGRADED, "late")
    rows = verdict_of([risk, *[topic] * (ALIKE_SHOWN + 7)])["problems"]

    assert [row["cause"] for row in rows[ALIKE_SHOWN:]] == [
        "other problems of this kind: 7",
        "risk",
    ]


@pytest.mark.parametrize("delay_s", [0, 5, 48, 1_000])
def test_a_backlog_is_as_old_as_its_oldest_record_at_most(delay_s):
    backlogs = Backlogs()
    for now_s in range(3_000):
        age_s = backlogs.ages_s({"log": Positions(now_s, now_s - delay_s)}, now_s)["log"]
        assert min(delay_s - 1, now_s, 100) <= age_s <= delay_s
    assert backlogs.ages_s({"log": Positions(7, 7)}, 4_000) == {"log": 0}  # cut, and idle


def test_an_age_around_the_limit_does_not_flap():
    limit = AgeLimit()
    ages_s = {0: 29, 1: 31, 2: 29, 3: 14, 4: 29, 5: 31, 60: 20, 70: 20}
    counted = [now_s for now_s, age_s in ages_s.items() if limit.too_old({"log": age_s}, now_s)]
    assert counted == [1, 2, 5, 60]


@pytest.mark.parametrize(
    ("days", "expected"),
    [
        (0, []),
        (80, ["warning"]),
        (91, ["degraded"]),
        (-2, ["degraded"] * 2),
        (9_999, ["degraded"] * 2),
    ],
)
def test_certificates_and_their_authority_are_judged_by_date(tmp_path, monkeypatch, days, expected):
    issuer = Certificates(tmp_path)
    tls, files = issuer.tls("eu"), issuer.files("eu")
    web = web_tls(WebConfig(tls={"cert": files.cert, "key": files.key}))
    then = datetime.now(UTC) + timedelta(days=days)
    monkeypatch.setattr(certificates, "datetime", Mock(now=lambda _: then))

    assert [p.severity for p in certificates.link_certificate_problems(tls)] == expected
    assert [p.severity for p in certificates.web_certificate_problems(web)] == expected[:1]


def test_a_renewal_that_cannot_be_used_is_a_warning(tmp_path):
    issuer = Certificates(tmp_path)
    tls = issuer.tls("eu")
    issuer.files("eu").key.write_text("half")

    (problem,) = certificates.link_certificate_problems(tls)
    assert (problem.kind, problem.severity) == ("certificate_unusable", "warning")
