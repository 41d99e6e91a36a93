"""What an operator decides when a log is not what it was: where a partition goes on. Pure."""

import json
from collections.abc import Mapping
from typing import NamedTuple

from connectors.log import Headers, NewRecord
from schemas.registry import Record, encode_event
from streams import topics
from streams.state.crdt.entity_records import vector_of
from streams.state.crdt.partition import BUCKET_COUNT
from streams.state.snapshots.format import LOGS_KEY, MANIFEST_KEY, TROUBLE_KEY, origin_key
from streams.state.snapshots.last_records import LastRecords


class Bounds(NamedTuple):
    """Where one partition of a topic begins and ends."""

    start: int
    end: int


def accepted_manifest(
    manifest: Record | None, region: str, bounds: Mapping[str, Bounds], skip: Mapping[str, int]
) -> Record:
    """Return a manifest that fits the topics as they are.

    Args:
        manifest: The last one; None when there never was one.
        region: Our region.
        bounds: Of both applied topics.
        skip: Next offset to want of other regions' logs, where the operator says so.
    """
    old = manifest or {"origins": [], "replica_offset": 0}
    vector = {one["region"]: one["offset"] for one in old["origins"]} | dict(skip)
    vector[region] = _clamped(vector.get(region, 0), bounds[topics.STATE])
    # Offsets may mean other records now: what buckets say of them must not let any be passed over.
    return {
        "bucket_count": BUCKET_COUNT,
        "state_offset": vector[region],
        "replica_offset": _clamped(old["replica_offset"], bounds[topics.REPLICA]),
        "origins": [{"region": r, "offset": o} for r, o in sorted(vector.items())],
        "replaced": sorted({region, *skip}),
    }


def kept_last_records(
    headers: Headers, before: Record | None, after: Record, region: str
) -> LastRecords:
    """Return a manifest's last records of the other regions whose offsets a decision leaves alone.

    Without them, nothing would notice that such a region's log has forked.
    """
    stored = LastRecords()
    stored.load(headers)
    held, wanted = vector_of(before["origins"] if before else ()), vector_of(after["origins"])
    unmoved = {origin for origin in held if origin != region and held[origin] == wanted[origin]}
    return LastRecords(
        (origin, last)
        for origin, last in stored.items()
        if origin in unmoved and last.offset < held[origin]
    )


def accepted_records(
    manifest: Record, region: str, ids: Mapping[str, str], last_records: LastRecords
) -> list[NewRecord]:
    """Return what to write into the snapshot topic: the decision, and no trouble any more.

    The topic ids of other regions' logs stay, so that a recreated one is still refused.
    """
    return [
        NewRecord(
            MANIFEST_KEY, encode_event("SnapshotManifest", manifest), last_records.to_headers()
        ),
        NewRecord(LOGS_KEY, json.dumps(dict(ids)).encode()),
        NewRecord(origin_key(region), None),
        NewRecord(TROUBLE_KEY, None),
    ]


def _clamped(offset: int, bounds: Bounds) -> int:
    return min(max(offset, bounds.start), bounds.end)
