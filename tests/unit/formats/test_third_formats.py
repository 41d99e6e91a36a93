"""What release cce596a stored and sent, as recorded in cce596a.json, is still read and written."""

import json
from pathlib import Path

import pytest

from connectors.log import LogRecord
from schemas.registry import event_header, fingerprint_of, wire_schema
from streams.mirror.positions.records import position_record, read_positions
from streams.mirror.rules.rules import Rules
from streams.mirror.rules.stored import RULES, RuleLoader, stored_rule
from streams.ownership import assignment
from transport.messages import supported_capabilities

GOLDEN = json.loads(Path(__file__).with_name("cce596a.json").read_text())


@pytest.mark.parametrize("name", GOLDEN["fingerprints"])
def test_with_its_capabilities_a_message_has_its_format(name):
    capabilities = frozenset(GOLDEN["capabilities"])

    assert capabilities <= supported_capabilities()
    assert fingerprint_of(wire_schema(name, capabilities)).hex() == GOLDEN["fingerprints"][name]


def test_its_events_keep_their_headers():
    headers = GOLDEN["event_headers"]

    assert {name: event_header(name).hex() for name in headers} == headers


def test_its_rules_are_stored_again_with_every_field():
    loader = RuleLoader(rules := Rules())
    for key, value in GOLDEN["rules"]:
        loader.load(key.removeprefix(RULES), json.loads(value))
    stored = {k: v for rule in rules.all() for k, v in stored_rule(rule.key, rule).items()}

    assert [*stored] == [key for key, _ in GOLDEN["rules"]]
    for key, value in GOLDEN["rules"]:
        assert (json.loads(value) or {}).items() <= json.loads(
            json.dumps(stored[key] or {})
        ).items()


def test_its_position_is_stored_again_byte_for_byte():
    key, value, headers = GOLDEN["position"]
    headers = tuple((name, text.encode()) for name, text in headers)
    record = LogRecord(0, 0, key.encode(), value.encode(), headers)

    ((tp, position),) = read_positions("east", [record])[0].items()

    assert position_record("east", tp, position)[:3] == record[2:]


def test_its_members_and_leaders_share_the_work_with_ours():
    old = assignment.Member.decode(GOLDEN["member"].encode(), "")
    new = assignment.Member("west-2", "", frozenset(), assignment.CAPABILITIES)

    led_by_old = assignment.decode_assignment(GOLDEN["owners"].encode(), [])

    assert assignment.assign({"a": old, "b": new}, 2)["b"][:3] == led_by_old[:3]
