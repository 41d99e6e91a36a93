"""The wide benchmark notices a wrong copy."""

from collections import Counter

from benchmarks.wide_traffic import Audit, record_value


def test_lost_repeated_and_misplaced_records_are_counted():
    place = ("t", 0)
    audit = Audit(Counter({place: 5}))
    for number in (0, 1, 1, 3):
        audit.note(place, record_value(place, number))
    audit.note(place, record_value(("t", 1), 4))
    assert audit.to_json() == {"records": 5, "missing": 2, "repeated": 1, "altered": 1}
