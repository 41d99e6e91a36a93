"""A broker outage does not flood the log."""

import logging

from dwcp.node.logs import RepeatFilter


def test_a_repeated_message_passes_once_in_ten_seconds():
    repeats = RepeatFilter()

    def passes(broker, at_s):
        fields = {"msg": "cannot connect to %s", "args": (broker,), "created": 1_000 + at_s}
        return repeats.filter(logging.makeLogRecord(fields))

    assert [at_s for at_s in range(25) if passes("a", at_s)] == [0, 10, 20]
    assert passes("b", 25)
