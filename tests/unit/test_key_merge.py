"""Which region's value of a key holds, and what the record keeps for that."""

import pytest

from dwcp.client.recovery.key_merge import (
    ABSENT,
    Base,
    Claim,
    KeyNotes,
    Snapshot,
    Verdict,
    Versioned,
    judge,
)
from streams.federation.failovers import PAGE_CHARS_MAX, in_pages, page_chars

LOADED = Base(Claim.COPY, home=10, away=20)
HOME = {"same": Versioned(1, 10), "changed": Versioned(2, 11), "deleted": ABSENT}
AWAY = {"same": Versioned(1, 20), "changed": Versioned(3, 21), "deleted": ABSENT}


def group(**fields):
    return {"epoch_us": 5, "revision": 100, "knows_ended": True} | fields


@pytest.mark.parametrize(
    ("home", "away", "verdict", "after_data_loss"),
    [
        ("same", "same", Verdict.EQUAL, Verdict.EQUAL),
        ("same", "changed", Verdict.AWAY, Verdict.CONFLICT),
        ("same", "deleted", Verdict.AWAY, Verdict.CONFLICT),
        ("changed", "same", Verdict.HOME, Verdict.CONFLICT),
        ("changed", "changed", Verdict.CONFLICT, Verdict.CONFLICT),
        ("changed", "deleted", Verdict.CONFLICT, Verdict.CONFLICT),
        ("deleted", "same", Verdict.HOME, Verdict.AWAY),
        ("deleted", "changed", Verdict.CONFLICT, Verdict.AWAY),
        ("deleted", "deleted", Verdict.EQUAL, Verdict.EQUAL),
    ],
)
def test_one_sides_change_wins(home, away, verdict, after_data_loss):
    sides = (LOADED, HOME[home], AWAY[away])
    assert judge(*sides, is_continued=True, is_clearing=False) is verdict
    assert judge(*sides, is_continued=False, is_clearing=False) is after_data_loss


def test_a_value_that_was_changed_and_changed_back_has_changed():
    sides = (LOADED, HOME["changed"], Versioned(1, 22))
    assert judge(*sides, is_continued=True, is_clearing=False) is Verdict.CONFLICT


@pytest.mark.parametrize(
    ("away", "verdict"), [("deleted", Verdict.HOME), ("changed", Verdict.CONFLICT)]
)
def test_a_survivor_without_its_log_wins_nothing(away, verdict):
    sides = (LOADED, HOME["same"], AWAY[away])
    assert judge(*sides, is_continued=True, is_clearing=False, is_away_continued=False) is verdict


def test_a_recreated_or_restored_log_does_not_continue():
    notes = KeyNotes()
    notes.note_home(Snapshot([group()], {}))
    logs = ([group(revision=101)], [group(revision=99)], [group(epoch_us=6)], [])
    assert [notes.continues(Snapshot(groups, {})) for groups in logs] == [True, False, False, False]


def test_an_interrupted_load_is_in_doubt_once_the_log_has_forgotten_it():
    notes = KeyNotes()
    notes.note("jobs/a", Base(Claim.LOADING, 10, None))
    notes.settle(Snapshot([group(knows_ended=False)], {}))
    sides = (notes.of("jobs/a"), HOME["same"], ABSENT)
    assert judge(*sides, is_continued=True, is_clearing=False) is Verdict.CONFLICT


@pytest.mark.long("tests/simulation/network/test_region_loss.py")
def test_the_notes_of_100_000_keys_are_small_and_name_none():
    notes, version = KeyNotes(spaces={"space"}, home_logs=[[1, 2]]), 1_800_000_000_000_000
    for number in range(100_000):
        notes.note(f"patients/{number}", Base(Claim.COPY, version + number, version))
    notes.note("patients/changed", Base(Claim.COPY, version, None))
    pages = [*in_pages(notes.rows())]
    assert len(pages) <= 26
    assert page_chars(pages[0]) <= PAGE_CHARS_MAX
    rows = [row for page in pages for row in page]
    assert "patients" not in "".join(rows)
    assert KeyNotes.from_rows(rows) == notes
