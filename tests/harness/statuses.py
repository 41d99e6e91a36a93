"""What a node that is well reports, for tests that change one part of it."""

from typing import Any

from streams.links.status import SenderStatus
from streams.monitoring.health import module_health

Json = dict[str, Any]

LINK: Json = {"peer": "us", "state": "up", "error": "", "rewinds": 0, "units": 500}
WELL: Json = {
    "is_ready": True,
    "links_out": [LINK],
    "fallbacks": {"us": {"state": "ready", "error": ""}},
    "ownership": {"holds": [0], "troubles": {}},
    "contradictions": {},
    "copies": [{"from": "us", "topic": "orders", "state": "up", "reason": ""}],
    "groups": [{"group": "regional-0", "leader": "eu-1", "trouble": ""}],
    "placement_troubles": {},
}
STATUS = {
    "region": "eu-west",
    "node": "eu-west-1",
    "version": "1",
    "is_ready": True,
    "modules": {},
    "ownership": {"holds": [0, 1]},
    "entities": 0,
    "changes_folded": {},
    "deadletters": {},
    "lag": {},
    "visible_ms": {"p50": 0, "p99": 0},
    "links_out": [
        SenderStatus(
            "us-east", "h:1", raw_bytes=10, wire_bytes=20, rtt_ms=60, encoding="window"
        ).to_json()
    ],
}


def health(enabled: dict[str, bool] | None = None, **changed: Any) -> dict[str, tuple[str, str]]:
    """Return the modules that are not well."""
    found = module_health(WELL | changed, enabled or {})
    return {
        module: (one["health"], one["cause"])
        for module, one in found.items()
        if one["cause"] or one["health"] != "ok"
    }
