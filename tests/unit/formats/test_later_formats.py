"""What releases from 0.2.0 on stored and sent, as in COMMIT.json, is still read and written."""

import json
from pathlib import Path

import pytest

from connectors.log import LogRecord
from schemas.registry import fingerprint_of, wire_schema
from streams.mirror.model.problems import Problem
from streams.mirror.positions.records import position_record, read_positions
from streams.mirror.registry.kept_ids import warned_ids
from streams.mirror.rules.rules import Rules
from streams.mirror.rules.stored import RULES, RuleLoader, stored_rule
from streams.move.host.notes import ArrivalNotes, read_notes
from streams.ownership import assignment
from streams.state.crdt.coverage import Coverage
from streams.state.crdt.partition import PartitionState
from streams.state.snapshots.format import SnapshotReader
from tests.harness.events import header_before_switch
from tests.harness.releases import EIGHTH, FIFTH, FOURTH, NINTH, PREVIOUS, SEVENTH, SIXTH, THIRD
from tests.harness.upgrade.recorded import RECORDINGS
from transport.messages import supported_capabilities


@pytest.fixture(params=[THIRD, FOURTH, FIFTH, SIXTH, SEVENTH, EIGHTH, NINTH])
def golden(request):
    return json.loads(Path(__file__).with_name(f"{request.param}.json").read_text())


@pytest.mark.parametrize("golden", [PREVIOUS], indirect=True)
def test_with_its_capabilities_a_message_has_its_format(golden):
    capabilities = frozenset(golden["capabilities"])

    assert capabilities <= supported_capabilities()
    for name, fingerprint in golden["fingerprints"].items():
        assert fingerprint_of(wire_schema(name, capabilities)).hex() == fingerprint, name


def test_its_events_keep_their_headers(golden):
    headers = golden["event_headers"]

    assert {name: header_before_switch(name).hex() for name in headers} == headers


def test_its_rules_are_stored_again_with_every_field(golden):
    loader = RuleLoader(rules := Rules())
    for key, value in golden["rules"]:
        loader.load(key.removeprefix(RULES), json.loads(value))
    stored = {k: v for rule in rules.all() for k, v in stored_rule(rule.key, rule).items()}

    assert [*stored] == [key for key, _ in golden["rules"]]
    for key, value in golden["rules"]:
        assert (json.loads(value) or {}).items() <= json.loads(
            json.dumps(stored[key] or {})
        ).items()


def test_its_position_is_stored_again_byte_for_byte(golden):
    key, value, headers = golden["position"]
    headers = tuple((name, text.encode()) for name, text in headers)
    record = LogRecord(0, 0, key.encode(), value.encode(), headers)

    ((tp, position),) = read_positions("east", [record])[0].items()

    assert position_record("east", tp, position)[:3] == record[2:]


def test_the_schema_ids_are_read_from_its_stored_warning():
    warning = json.loads((RECORDINGS / f"{NINTH}.json").read_text())["kept_ids"]

    assert warned_ids([Problem(*warning)]) == {7, 12}


@pytest.mark.parametrize("golden", [PREVIOUS], indirect=True)
def test_its_members_and_leaders_share_the_work_with_ours(golden):
    old = assignment.Member.decode(golden["member"].encode(), "")
    new = assignment.Member("west-2", "", frozenset(), assignment.CAPABILITIES)

    led_by_old = assignment.decode_assignment(golden["owners"].encode(), [])

    ours = assignment.assign({"a": old, "b": new}, 2)["b"]
    assert ours[:2] == led_by_old[:2]
    assert ours.capabilities == led_by_old.capabilities | {assignment.MERGE_RULES_2}


def test_the_notes_of_interrupted_moves_are_read_with_every_field():
    folder = RECORDINGS / SIXTH / "move"
    notes = dict(read_notes(folder))

    assert [note.is_given for note in notes.values()] == [False, True]
    for move_id, note in notes.items():
        stored = json.loads((folder / ".dwcp-guests" / move_id).read_text())
        assert stored.items() <= note.model_dump(mode="json").items()
    assert ArrivalNotes(folder).has_started("00112233aabb")


@pytest.mark.parametrize("release", [SEVENTH, EIGHTH, NINTH])
def test_the_note_of_a_waiting_qemu_names_its_host(monkeypatch, release):
    arrivals = ArrivalNotes(RECORDINGS / release / "move" / "is_given")
    (move_id,) = arrivals.move_ids()
    monkeypatch.setattr("streams.move.host.notes.serves_one_host", lambda _: False)

    assert not arrivals.is_own(move_id)
    monkeypatch.setattr("streams.move.host.notes.own_host_ids", lambda: ["a host"])
    assert arrivals.is_own(move_id)


@pytest.mark.parametrize("release", [SEVENTH, EIGHTH, NINTH])
def test_a_snapshot_keeps_the_vector_of_a_key_space_that_a_transfer_left_behind(release):
    records = json.loads((RECORDINGS / f"{release}.json").read_text())["uneven_snapshot"]
    reader = SnapshotReader(state := PartitionState(0, 1))
    for key, value in records.items():
        reader.feed(key.encode(), bytes.fromhex(value))
    reader.finish()

    assert state.coverage(0) == Coverage({"eu": 9}, {"patients": {"eu": 4}})
