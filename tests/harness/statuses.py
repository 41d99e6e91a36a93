"""What a node that is well reports, for tests that change one part of it."""

from streams.links.status import SenderStatus
from streams.monitoring.health import module_health

STATUS = {
    "region": "eu-west",
    "node": "eu-west-1",
    "version": "1",
    "is_ready": True,
    "health": "ok",
    "problems": [],
    "outages": [],
    "takeovers": [],
    "modules": {},
    "ownership": {"holds": [0, 1]},
    "entities": 0,
    "changes_folded": {},
    "deadletters": {},
    "lag": {},
    "visible_ms": {"p50": 0, "p99": 0},
    "links_out": [
        SenderStatus(
            "us-east",
            "h:1",
            raw_bytes=10,
            wire_bytes=20,
            payload_wire_bytes=20,
            rtt_ms=60,
            encoding="window",
        ).to_json()
    ],
}


def health(problems):
    """Return the modules that are not well."""
    return {
        name: (module["health"], module["cause"])
        for name, module in module_health([*problems], {}).items()
        if module["health"] != "ok"
    }
