"""The search for an erased subject's entities hashes each id once."""

from unittest.mock import patch

from streams.erasure.finding import Finder
from streams.erasure.subjects import Fingerprint, SubjectIndex
from streams.state.crdt.entity import Entity

SALT = "0" * 32


def test_later_searches_look_only_at_new_entities_until_a_request_is_added():
    index, entities = SubjectIndex(), {}
    finder = Finder(index)

    def add(*entity_ids):
        entities.update({entity_id: Entity(entity_id, 0) for entity_id in entity_ids})

    index.add(Fingerprint.of("patients/1", SALT), "first")
    add(*(f"patients/{number}" for number in range(1_000)))
    for _ in finder.steps(entities, {"first"}):
        add("patients/1/during")
    add("patients/1/after")
    with patch.object(index, "of_entity", wraps=index.of_entity) as hashed:
        found = finder.find(entities, {"first"})
    assert found == ["patients/1", "patients/1/after", "patients/1/during"]
    assert hashed.call_count < 10

    del entities["patients/1/after"]  # collected, and then written again behind another
    add("patients/1/between", "patients/1/after")
    assert "patients/1/between" in finder.find(entities, {"first"})

    index.add(Fingerprint.of("patients/2", SALT), "second")
    assert finder.find(entities, {"second"}) == ["patients/2"]
