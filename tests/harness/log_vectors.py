"""Records of service logs and what each does, for the readers in Python and Go.

python -m tests.harness.log_vectors    # writes the files that Go reads
"""

import json

from schemas.errors import UnknownSchemaError
from schemas.registry import encode_event
from tests.harness import failover_vectors
from tests.harness.repository import ROOT

PATH = ROOT / "clients" / "go" / "testdata" / "log-vectors.json"


def batch(first, terms, *, leader=None, previous=None, data=b"", step=1):
    entries = [
        {"term": int(term), "index": first + step * place, "data": data}
        for place, term in enumerate(terms)
    ]
    leader = leader or int(terms[-1])
    fields = {"log": "r", "leader_term": leader, "previous_term": previous, "entries": entries}
    return encode_event("ServiceLogBatch", fields)


START = (batch(5, "1133"), "drops 0, adds 1@5 1@6 3@7 3@8")
NEXT = batch(9, "3")
IGNORED = "ignored"
AFTER_START = {
    "extend": [(batch(9, "34", data=b"x"), "drops 0, adds 3@9x 4@10x")],
    "overlap": [(batch(7, "334", previous=9), "drops 0, adds 4@9")],
    "late retry": [(batch(5, "11"), "held")],
    "shorter tail": [(batch(6, "4"), "drops 3, adds 4@6"), (batch(8, "4"), IGNORED)],
    "whole log": [(batch(5, "4", previous=7), "drops 4, adds 4@5")],
    "older entry of a newer leader": [
        (batch(7, "2", leader=4), "drops 2, adds 2@7"),
        (batch(8, "3"), IGNORED),
    ],
    "lost race": [(batch(9, "5"), "drops 0, adds 5@9"), (batch(9, "4"), IGNORED)],
    "won race": [(batch(9, "4"), "drops 0, adds 4@9"), (batch(9, "5"), "drops 1, adds 5@9")],
    "old leader": [(batch(7, "2"), IGNORED)],
    "leader replaces its own": [(batch(7, "2", leader=3), IGNORED)],
    "gaps": [(batch(10, "4"), IGNORED), (batch(4, "4"), IGNORED)],
    "other data": [(batch(8, "3", leader=4, data=b"x"), IGNORED)],
    "predecessor": [
        (batch(9, "4", previous=1), IGNORED),
        (batch(9, "2", leader=4), IGNORED),
        (batch(9, "4", previous=3), "drops 0, adds 4@9"),
    ],
    "invalid": [
        (batch(9, "", leader=4), IGNORED),
        (batch(9, "44", step=2), IGNORED),
        (batch(9, "54"), IGNORED),
        (batch(9, "5", leader=4), IGNORED),
    ],
    "malformed": [
        *((NEXT[:size], IGNORED) for size in (0, *range(9, len(NEXT)))),
        (NEXT + b"\0", IGNORED),
        (NEXT[10:], IGNORED),
        (NEXT[:11] + b"\xff" + NEXT[12:], IGNORED),  # the name
        (NEXT[:13] + b"\x04" + NEXT[14:], IGNORED),  # the branch of previous_term
        (NEXT[:14] + b"\xfe" + b"\xff" * 7 + b"\x01" + NEXT[15:], IGNORED),  # the count
    ],
    "block with a size": [(NEXT[:14] + b"\x01\x06" + NEXT[15:], "drops 0, adds 3@9")],
    "later release": [(b"\xc3\x01" + bytes(8) + NEXT[10:], "unknown schema")],
}
LOGS = {name: [START, *records] for name, records in AFTER_START.items()} | {
    "from zero": [(batch(0, "1"), "drops 0, adds 1@0"), (batch(0, "2"), "drops 1, adds 2@0")]
}


def outcome(reader, value, offset):
    ignored = reader.ignored_records
    try:
        accepted = reader.apply(value, offset)
    except UnknownSchemaError:
        return "unknown schema"
    if accepted is None:
        return IGNORED if reader.ignored_records > ignored else "held"
    added = (f"{entry.term}@{entry.index}{entry.data.decode()}" for entry in accepted.entries)
    return f"drops {len(accepted.dropped)}, adds {' '.join(added)}"


def text():
    logs = {
        name: [{"value": value.hex(), "outcome": expected} for value, expected in records]
        for name, records in LOGS.items()
    }
    lines = (f"{json.dumps(name)}: {json.dumps(records)}" for name, records in logs.items())
    return "{\n" + ",\n".join(lines) + "\n}\n"


if __name__ == "__main__":
    PATH.write_text(text())
    failover_vectors.PATH.write_text(failover_vectors.text(failover_vectors.examples()))
