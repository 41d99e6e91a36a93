"""The checker of copies finds what is planted, and nothing in good ones."""

import pytest

from tests.harness.oracles.copied import Numbered, judge_copies, seen_again
from tests.harness.oracles.state_history import Verdict

ORDERS, COMPACTED = ("orders", 0), ("compacted", 0)


def log(*numbers: int) -> list[Numbered]:
    """Odd and even numbers have a key each."""
    return [Numbered(number, b"%d" % (number % 2), b"%d" % number) for number in numbers]


def judge(source: list[Numbered], copy: list[Numbered], place: tuple[str, int]) -> Verdict:
    verdict = Verdict()
    judge_copies(verdict, "west", {place: source}, {place: copy}, "compacted")
    return verdict


@pytest.mark.parametrize(
    ("copy", "kind"),
    [
        (log(1, 2, 4), "lost"),
        (log(1, 2, 3, 3, 4), "duplicates"),
        (log(1, 3, 2, 4), "reordered"),
        (log(1, 2, 3, 4, 5), "invented"),
        ([*log(1, 2, 3), Numbered(4, b"0", b"other")], "altered"),
    ],
)
def test_what_is_planted_is_found(copy: list[Numbered], kind: str) -> None:
    verdict = judge(log(1, 2, 3, 4), copy, ORDERS)
    assert list(verdict.examples) == [kind]
    assert getattr(verdict, kind) == 1


def test_an_equal_copy_is_good() -> None:
    assert judge(log(1, 2, 4), log(1, 2, 4), ORDERS).is_good


def test_a_record_that_its_producer_stored_twice_is_copied_twice() -> None:
    source = log(1, 2, 3, 2, 3, 4)
    assert judge(source, source, ORDERS).is_good
    assert judge(source, log(1, 2, 3, 3, 4), ORDERS).lost == 1
    assert judge(source, log(1, 2, 3, 2, 3, 3, 4), ORDERS).duplicates == 1


def test_both_sides_may_compact_when_they_like_but_for_the_last_of_each_key() -> None:
    assert judge(log(1, 3, 4), log(2, 3, 4), COMPACTED).is_good
    assert judge(log(1, 3, 4), log(1, 4), COMPACTED).lost == 1
    assert judge(log(1, 3, 4), log(3, 4, 4), COMPACTED).duplicates == 1


def test_what_comes_again_is_counted() -> None:
    assert seen_again({ORDERS: log(1, 2, 1, 2, 3), COMPACTED: log(1)}) == 2
