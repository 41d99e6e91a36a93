"""The oracle notices each kind of difference, and accepts only a cause for that partition."""

from types import SimpleNamespace

import pytest

from tests.harness.oracles import mirror as oracle
from tests.harness.oracles.state_history import Verdict
from tests.harness.stock import Content

A, B, C = (Content(b"key", value, 1, ()) for value in (b"a", b"b", b"c"))
ORDERS, COMPACTED = ("orders", 0), ("compacted", 0)
UP = {"state": "up", "reason": "", "lag_records": 0}
STOPPED = {"state": "stopped", "reason": "TopicRecreated: it has another id"}


@pytest.fixture(autouse=True)
def _no_grace(monkeypatch):
    monkeypatch.setattr("tests.harness.polling.PATIENCE_S", 0)


def check(copy, partitions, **options):
    def region(records):
        kafka = SimpleNamespace(read=lambda _: {0: dict(enumerate(records))})
        return SimpleNamespace(name="a", kafka=kafka, status=lambda _: {"partitions": partitions})

    return oracle.Oracle(region([A, B]), region(copy), "orders", **options).check()


@pytest.mark.parametrize("copy", [[A], [B, A], [A, B, B], [A, B, C], [A, B._replace(timestamp=2)]])
def test_a_difference_needs_a_cause(copy):
    assert check(copy, {"0": STOPPED}) == {0: STOPPED["reason"]}
    with pytest.raises(oracle.SilentDifferenceError):
        check(copy, {"0": UP})


@pytest.mark.parametrize(
    "partitions",
    [
        {"1": STOPPED},
        {"0": STOPPED | {"reason": ""}},
        {"0": UP | {"warnings": ["SettingRefused: segment.ms"]}},
    ],
)
def test_an_unrelated_or_empty_cause_explains_nothing(partitions):
    with pytest.raises(oracle.SilentDifferenceError):
        check([A], partitions)


def test_compaction_excuses_only_superseded_records():
    assert check([B], {"0": UP}, is_compacted=True) == {}
    with pytest.raises(oracle.SilentDifferenceError):
        check([A], {"0": UP}, is_compacted=True)


@pytest.mark.parametrize("numbers", [(1, 3, 2), (1, 2, 2)])
@pytest.mark.parametrize("side", [0, 1])
def test_a_late_or_repeated_record_is_noticed_in_either_region(numbers, side):
    def region(values):
        records = {at: A._replace(value=b"%d" % value) for at, value in enumerate(values)}
        return SimpleNamespace(name="a", kafka=SimpleNamespace(read=lambda _: {0: records}))

    regions = [region((1, 3)), region((1, 2, 3))]
    oracle.Oracle(*regions, "orders").check_order()
    regions[side] = region(numbers)
    with pytest.raises(oracle.SilentDifferenceError):
        oracle.Oracle(*regions, "orders").check_order()


def log(*numbers: int) -> list[Content]:
    """Odd and even numbers have a key each."""
    return [Content(b"%d" % (n % 2), b"", 1, (("number", b"%d" % n),)) for n in numbers]


def judge(source: list[Content], copy: list[Content], place: tuple[str, int]) -> Verdict:
    verdict = Verdict()
    oracle.judge_copies(verdict, "west", {place: source}, {place: copy}, "compacted")
    return verdict


@pytest.mark.parametrize(
    ("copy", "kind"),
    [
        (log(1, 2, 4), "lost"),
        (log(1, 2, 3, 3, 4), "duplicates"),
        (log(1, 3, 2, 4), "reordered"),
        (log(1, 2, 3, 4, 5), "invented"),
        ([*log(1, 2, 3), log(4)[0]._replace(value=b"other")], "altered"),
    ],
)
def test_what_is_planted_is_found(copy: list[Content], kind: str) -> None:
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
    assert oracle.seen_again({ORDERS: log(1, 2, 1, 2, 3), COMPACTED: log(1)}) == 2
