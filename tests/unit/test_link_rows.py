"""The typed delta keeps working on a log that has more than changes."""

import pytest

from connectors.log import LogRecord, RecordRange
from schemas.amendments import SWITCH, step
from schemas.registry import encode_event
from streams.state.records.replication import encode_batch
from tests.harness.events import APPENDED_MS, event, put
from transport.hde.changes import to_raw, to_rows

AMENDMENT = {"entity_id": "vm", "hybrid_timestamp": 1, "steps": [step("set", "/n", 1)]}


@pytest.mark.parametrize("other", [SWITCH, encode_event("Amendment", AMENDMENT)])
def test_an_event_of_nodes_does_not_keep_a_unit_from_being_taken_apart(other):
    values = [event(put("vm")), other]
    records = [LogRecord(at, APPENDED_MS, b"vm", value, ()) for at, value in enumerate(values)]
    raw = encode_batch([RecordRange(0, 0, 2, records)], 1 << 20)

    rows = to_rows(raw)

    assert rows is not None
    assert to_raw(rows) == raw
