"""The counters of a node and the figures of each cluster it is linked with, as one answer. Pure."""

from collections.abc import Mapping
from typing import Any

Json = dict[str, Any]


def figures(status: Mapping[str, Any]) -> Json:
    """Return what a node has counted since it started.

    Args:
        status: As the node gives it.

    Returns:
        `counters`, and by cluster: `utilisation`, rate ÷ capacity (0 while the link is down);
        `compression_ratio`; `sync_success`, the share of units that were taken at once;
        `baselines_per_hour`, which go to all; `partition_events`, sessions that broke.
    """
    out: list[Json] = [*status["links_out"], *status.get("former_links", ())]
    flows = [flow for link in status["links_in"] for flow in link["flows"].values()]
    made = status["baselines"]["made"]
    by_peer: dict[str, list[Json]] = {}
    for peer in (link["peer"] for link in status["links_out"]):
        by_peer[peer] = [link for link in out if link["peer"] == peer]
    return {
        "region": status["region"],
        "node": status["node"],
        "counters": {
            "total_bytes_sent": _sum(out, "wire_bytes"),
            "total_bytes_received": _sum(status["links_in"], "wire_bytes"),
            "compression_ratio": _ratio(out),
            "sync_operations": _sum(out, "units"),
            "sync_failures": _sum(out, "rewinds"),
            "baseline_refreshes": made,
            "delta_applications": sum(
                flow["encodings"].get("keyed", {"units": 0})["units"] for flow in flows
            ),
            "error_count": sum(status["deadletters"].values()) + _sum(out, "cuts"),
        },
        "clusters": {
            peer: {
                "utilisation": max(
                    (link["utilisation"] for link in links if link.get("utilisation") is not None),
                    default=0.0,
                ),
                "utilisation_is_upper_bound": any(
                    link.get("capacity_is_lower_bound") for link in links
                ),
                "saturated_share": max(link.get("limited_share", 0.0) for link in links),
                "compression_ratio": _ratio(links),
                "sync_success": 1 - _sum(links, "rewinds") / max(1, _sum(links, "units")),
                "baselines_per_hour": round(made * 3_600 / max(1, status["uptime_s"]), 2),
                "partition_events": _sum(links, "cuts"),
            }
            for peer, links in by_peer.items()
        },
    }


def _sum(links: list[Json], name: str) -> int:
    return sum(link[name] for link in links)


def _ratio(links: list[Json]) -> float | None:
    """Return bytes before encoding by those after; None: nothing was sent."""
    encoded = _sum(links, "encoded_bytes")
    return round(_sum(links, "raw_bytes") / encoded, 2) if encoded else None
