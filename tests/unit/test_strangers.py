"""Callers that are no peers cannot fill a node's memory or its status."""

from streams.links.strangers import STRANGERS_MAX, Strangers


def test_a_flood_of_names_is_bounded_and_hides_no_region_that_keeps_calling():
    strangers = Strangers(30)
    for number in range(1_000):
        strangers.note(f"r{number}", 0)
        if number % 4 == 0:
            strangers.note("staging", 0)

    assert len(strangers.recent(29)) == STRANGERS_MAX
    assert "staging" in strangers.recent(29)
    assert strangers.recent(30) == set()


def test_a_name_that_cannot_join_is_not_shown():
    strangers = Strangers(30)
    for name in ("", "a; reboot", "a\n", "a" * 64):
        strangers.note(name, 0)

    assert strangers.recent(0) == set()
