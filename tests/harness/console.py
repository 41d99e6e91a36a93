"""What the console reads of a node, without a node."""

from typing import Any

Json = dict[str, Any]


def status(end: int, acked: int, state: str = "up", other: Json | None = None) -> Json:
    """Return as much of a node's status as the recorder reads."""
    link = {
        "peer": "west",
        "state": state,
        "error": "" if state == "up" else "PeerSilent: nothing came for 5 s",
        "wire_bytes": acked * 10,
        "payload_wire_bytes": acked * 8,
        "raw_bytes": acked * 100,
        "cuts": 0,
        "cut_error": "",
        "rtt_ms": 50.0,
        "acked": {0: acked},
    }
    return {
        "node": "east-1",
        "vector": {"east": {"0": end}},
        "partitions": [0],
        "entities": 7,
        "deadletters": {},
        "contradictions": {},
        "ownership": {"holds": [0], "troubles": {}},
        "links_out": [link],
        "links_in": [],
    } | (other or {})
