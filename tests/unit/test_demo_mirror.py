"""The demo notices every way in which a mirror topic can differ from its source."""

import pytest

from connectors.log import NewRecord
from dwcp.demo.mirror import count_differences

A, B = NewRecord(b"a", b"1", (), 10), NewRecord(b"b", b"2", (), 20)


@pytest.mark.parametrize(
    ("mirror", "expected"),
    [
        pytest.param({0: [A, B]}, 0, id="equal"),
        pytest.param({}, 2, id="no topic"),
        pytest.param({0: [A]}, 1, id="lost"),
        pytest.param({0: [A, B, B]}, 1, id="repeated"),
        pytest.param({0: [B, A]}, 2, id="reordered"),
        pytest.param({0: [A], 1: [B]}, 2, id="other partition"),
        pytest.param({0: [A, B._replace(record_time_ms=21)]}, 1, id="other timestamp"),
    ],
)
def test_differences_are_counted(mirror, expected):
    assert count_differences({0: [A, B]}, mirror) == expected
