"""Each region's `Availability` and the time of expiry, as headers of a manifest. Pure."""

import json
from collections.abc import Mapping
from typing import Final

from connectors.log import Headers, LogRecord
from streams.state.crdt.outages import Availability, Outage

HEADER: Final = "dwcp.outages"  # of a snapshot's manifest
TIME_HEADER: Final = "dwcp.hidden-until-ms"


def outage_headers(regions: Mapping[str, Availability], now_ms: int) -> Headers:
    """Return what a manifest keeps; `now_ms` is that of `Expiry`."""
    rows = {name: (one.marked_ms, one.is_reported, one.outages) for name, one in regions.items()}
    text = json.dumps(rows, separators=(",", ":"))
    return (HEADER, text.encode()), (TIME_HEADER, b"%d" % now_ms)


def hidden_until_ms(manifest: LogRecord) -> int:
    """Return the time up to which deadlines had passed when a snapshot was taken."""
    return int(dict(manifest.headers).get(TIME_HEADER, 0))


def read_outages(manifest: LogRecord, own_region: str) -> dict[str, Availability]:
    """Undo `outage_headers`. A manifest without them shows only when its owner still ran."""
    text = dict(manifest.headers).get(HEADER)
    if text is None:
        return {own_region: Availability(manifest.record_time_ms)}
    return {
        name: Availability(marked_ms, is_reported, [*map(Outage._make, outages)])
        for name, (marked_ms, is_reported, outages, *_) in json.loads(text).items()
    }
