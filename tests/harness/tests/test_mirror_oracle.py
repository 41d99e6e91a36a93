"""The oracle notices each kind of difference, and accepts only a cause for that partition."""

from types import SimpleNamespace

import pytest

from tests.harness.oracles import mirror as oracle
from tests.harness.stock import Content

A, B, C = (Content(b"key", value, 1, ()) for value in (b"a", b"b", b"c"))
UP = {"state": "up", "reason": "", "lag_records": 0}
STOPPED = {"state": "stopped", "reason": "TopicRecreated: it has another id"}


@pytest.fixture(autouse=True)
def _no_grace(monkeypatch):
    monkeypatch.setattr(oracle, "STATUS_S", 0)
    monkeypatch.setattr(oracle, "POLL_S", 0.001)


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
