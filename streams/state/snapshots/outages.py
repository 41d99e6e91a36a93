"""Each region's `Availability`, as a header of a snapshot's manifest. Pure."""

import json
from collections.abc import Mapping
from typing import Final

from connectors.log import Headers, LogRecord
from streams.state.crdt.outages import Availability, Outage

HEADER: Final = "dwcp.outages"  # older releases ignore headers


def outage_headers(regions: Mapping[str, Availability]) -> Headers:
    """Return what a manifest keeps."""
    rows = {name: (one.marked_ms, one.is_reported, one.outages) for name, one in regions.items()}
    return ((HEADER, json.dumps(rows, separators=(",", ":")).encode()),)


def read_outages(manifest: LogRecord, own_region: str) -> dict[str, Availability]:
    """Undo `outage_headers`. An older release's manifest shows only when its owner still ran."""
    text = dict(manifest.headers).get(HEADER)
    if text is None:
        return {own_region: Availability(manifest.record_time_ms)}
    return {
        name: Availability(marked_ms, is_reported, [*map(Outage._make, outages)])
        for name, (marked_ms, is_reported, outages, *_) in json.loads(text).items()
    }
