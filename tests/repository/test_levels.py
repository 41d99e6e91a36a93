"""The release level is the only way in which nodes tell each other's releases apart."""

import json

import dwcp
from schemas import levels
from schemas.capabilities import capabilities_in
from schemas.registry import FOLDER
from streams.ownership.assignment import CAPABILITIES, Member
from tests.harness.releases import PREVIOUS, VERSIONS
from tests.harness.upgrade.recorded import RECORDINGS
from transport.messages import supported_capabilities

RELEASED = json.loads((RECORDINGS / f"{PREVIOUS}.json").read_text())


def test_the_levels_are_those_of_the_last_release_and_of_this_one():
    assert [*levels.RELEASES.values()] == [VERSIONS[PREVIOUS], dwcp.__version__]


def test_no_gate_is_older_than_the_last_release():
    declared = [value for value in vars(levels).values() if isinstance(value, levels.Feature)]
    last_level = {name: level for level, name in levels.RELEASES.items()}[VERSIONS[PREVIOUS]]

    assert declared == [*levels.FEATURES]
    assert [gate.name for gate in declared if gate.level <= last_level] == [], "delete these gates"


def test_no_capability_is_added():
    in_schemas = {*capabilities_in([json.loads(p.read_bytes()) for p in FOLDER.glob("*.avsc")])}

    assert supported_capabilities() == {*RELEASED["capabilities"]}
    assert Member.decode(RELEASED["member"].encode(), "").capabilities == CAPABILITIES
    assert in_schemas - supported_capabilities() <= {gate.name for gate in levels.FEATURES}
