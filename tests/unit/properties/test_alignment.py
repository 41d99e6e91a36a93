"""Aligning two logs by content never passes an unread record, even among identical ones."""

from hypothesis import given
from hypothesis import strategies as st

from streams.mirror.inspection.alignment import Digest, Window, align, compare


def log(letters):
    """Upper and lower case of a letter have the same key."""
    return [Digest(offset, letter, letter.lower()) for offset, letter in enumerate(letters)]


@given(st.text("abc", max_size=12), st.integers(0, 12), st.sets(st.integers(0, 12)))
def test_alignment_skips_nothing_and_is_exact_between_equal_logs(letters, position, removed):
    records = log(letters)
    other = [record for record in records if record.offset not in removed]

    offset = align(Window(records), position, Window(other)) or 0

    assert offset <= position
    assert removed or offset == min(position, len(letters))


def missing(unread, ahead, **options):
    options = {"same_end": False, "is_partial": False, "is_compacted": False} | options
    return "".join(record.content for record in compare(log(unread), log(ahead), **options).missing)


def test_only_compaction_or_a_cut_window_excuses_a_missing_record():
    assert missing("xxx", "xx") == "x"
    assert missing("abA", "A") == "ab"
    assert missing("abA", "A", is_compacted=True) == "b"
    assert missing("abcd", "ac", is_partial=True) == "b"
