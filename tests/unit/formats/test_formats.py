"""Formats can grow without locking out release eba383a, which wrote the bytes in eba383a.json."""

import json
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from fastavro.schema import parse_schema

from connectors.log import LogRecord
from schemas import registry
from schemas.levels import OWN_LEVEL, Feature, Readers
from schemas.registry import wire_schema
from streams.mirror.model.problems import Problem
from streams.mirror.positions.offset_map import OffsetMap
from streams.mirror.positions.records import Position, map_record, position_record, read_positions
from streams.mirror.rules.rule import Rule
from streams.mirror.rules.rules import Rules
from streams.mirror.rules.stored import RULES, RuleLoader, stored_rule
from streams.state.snapshots.format import SnapshotReader
from tests.harness.events import header_before_switch
from tests.harness.sessions import AMS, IAD, frames, inbound, outbound, tell
from transport.frame import FrameType, encode_frame
from transport.messages import REQUIRED, message_frame, read_message

GOLDEN = json.loads(Path(__file__).with_name("eba383a.json").read_text())
ORDERS = ("orders", 5)


@pytest.mark.parametrize("name", GOLDEN["event_headers"])
def test_stored_events_can_be_read_after_a_rollback(name):
    assert header_before_switch(name).hex() == GOLDEN["event_headers"][name]


@pytest.mark.parametrize(("offered", "chosen"), [(2, 2), (99, OWN_LEVEL)])
def test_the_listener_chooses_the_highest_common_version(offered, chosen):
    dialler, listener = outbound(), inbound()
    hello = read_message(*frames(dialler.control_to_send())) | {"protocol_max": offered}
    listener.receive_control(encode_frame(message_frame(FrameType.HELLO, hello)), 0, 0)
    listener.welcome({})
    tell(listener, dialler)

    assert dialler.level == listener.level == chosen
    assert dialler.capabilities == listener.capabilities >= AMS.capabilities


@pytest.fixture
def grown_request(monkeypatch):
    """Give MirrorRequest two capabilities; the field of one defines the type of the other."""
    nested = {"name": "n", "type": "int", "default": 0, "capability": "a"}
    item = {"type": "record", "name": "Item", "fields": [nested]}
    fields = [
        {"name": "a", "type": ["null", item], "default": None, "capability": "a"},
        {"name": "b", "type": {"type": "array", "items": "Item"}, "default": [], "capability": "b"},
        {"name": "old", "type": "int"},
    ]
    grown = parse_schema({"type": "record", "name": "dwcp.MirrorRequest", "fields": fields})
    real = registry.schema
    monkeypatch.setattr(registry, "schema", lambda n: grown if n == "MirrorRequest" else real(n))
    wire_schema.cache_clear()
    yield
    wire_schema.cache_clear()


@pytest.mark.usefixtures("grown_request")
@pytest.mark.parametrize(
    ("of_dialler", "of_listener", "received"),
    [
        ("ab", "ab", {"a": {"n": 1}, "b": [{"n": 2}]}),
        ("abz", "a", {"a": {"n": 1}, "b": []}),
        ("b", "ab", {"a": None, "b": [{"n": 0}]}),
        ("a", "b", {"a": None, "b": []}),
    ],
)
def test_a_field_travels_only_if_both_ends_announce_it(of_dialler, of_listener, received):
    dialler = outbound(replace(AMS, capabilities=REQUIRED.union(of_dialler)))
    listener = inbound(replace(IAD, capabilities=REQUIRED.union(of_listener)))
    tell(dialler, listener)
    listener.welcome({})
    listener.send_long(FrameType.MIRROR, {"a": {"n": 1}, "b": [{"n": 2}], "old": 3})

    _, message = tell(listener, dialler)

    assert message.record == received | {"old": 3}


@pytest.mark.usefixtures("grown_request")
@pytest.mark.parametrize(("level", "received"), [(OWN_LEVEL - 1, None), (OWN_LEVEL, {"n": 1})])
def test_a_feature_s_field_travels_only_at_its_level(monkeypatch, level, received):
    monkeypatch.setattr("transport.messages.FEATURES", [Feature("a", OWN_LEVEL, Readers.NODE)])
    monkeypatch.setattr("transport.session.outbound.OWN_LEVEL", level)
    dialler, listener = outbound(), inbound()
    tell(dialler, listener)
    listener.welcome({})
    listener.send_long(FrameType.MIRROR, {"a": {"n": 1}, "b": [], "old": 3})

    _, message = tell(listener, dialler)

    assert message.record["a"] == received


def load_rules(settings):
    loader = RuleLoader(loaded := Rules())
    for key, value in settings.items():
        loader.load(key.removeprefix(RULES), value)
    return loaded.all()


def test_a_new_option_is_stored_beside_the_released_rule(monkeypatch):
    @dataclass(frozen=True)
    class LaterRule(Rule):
        colour: str = ""

    rule = LaterRule("east", "orders", paused=True, colour="red")
    settings = stored_rule(rule.key, rule)

    assert json.dumps(settings["mirror/east/orders"]) == GOLDEN["rule"]
    assert load_rules(settings) == [Rule("east", "orders", paused=True)]
    monkeypatch.setattr("streams.mirror.rules.stored.Rule", LaterRule)
    assert load_rules(settings) == [rule]


def test_a_stored_rule_with_an_unknown_field_still_holds():
    settings = {"mirror/east/orders": json.loads(GOLDEN["rule"]) | {"colour": "red"}}

    assert load_rules(settings) == [Rule("east", "orders", paused=True, keep_retention=True)]


def stored(key, value, headers=()):
    return LogRecord(0, 0, key.encode(), value.encode(), headers)


def test_a_position_keeps_the_released_bytes_and_its_newer_fields():
    position = Position(
        7, "s", "t", leader_epoch=3, caught_up_ms=9, warnings=(Problem("Any", "late"),)
    )
    record = position_record("east", ORDERS, position)
    offsets = map_record("east", ORDERS, position, OffsetMap([(0, 7, 2, 7)]))

    assert [record.key.decode(), record.value.decode()] == GOLDEN["position"]
    assert [offsets.key.decode(), offsets.value.decode()] == GOLDEN["offset_map"]
    positions, _ = read_positions("east", [stored(*GOLDEN["position"], record.headers)])
    assert positions == {ORDERS: position}


def test_released_positions_are_read_among_records_of_a_later_release():
    records = [
        stored(*GOLDEN["position"]),
        stored(*GOLDEN["offset_map"]),
        stored('["east", "orders", 1]', '{"offset": 2, "topic_id": "s", "target_id": "t", "x": 1}'),
        *(stored(key, "not JSON") for key in ('["east", "orders", 5, "x"]', '["east"]', "x/1")),
    ]

    positions, maps = read_positions("east", records)

    assert positions == {ORDERS: Position(7, "s", "t"), ("orders", 1): Position(2, "s", "t")}
    assert maps[ORDERS].to_target(3) == 5


@pytest.mark.parametrize("key", [b"later", b"later/b", b"later/1/2", b"bucket/1/2/3"])
def test_an_unknown_snapshot_key_is_skipped(key):
    reader = SnapshotReader(state=None)
    reader.feed(key, b"?")
    reader.feed(b"bucket/3/4", b"?")

    assert reader.standing == {3: {4}}
