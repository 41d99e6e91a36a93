"""Carries out what an operator decided about a partition in trouble; for `dwcp topics accept`."""

import json
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from typing import Any, Final

from connectors.log import Headers, Log, NewRecord
from connectors.records import records_until
from connectors.topic_ids import may_be_same
from schemas.errors import ConfigError
from schemas.log_trouble import TRUNCATED
from schemas.registry import Record, decode_event
from schemas.wording import shown_names
from streams import topics
from streams.federation.io.stored_members import sharing_regions
from streams.state.admin.accepted_offsets import (
    Bounds,
    accepted_manifest,
    accepted_records,
    kept_last_records,
)
from streams.state.crdt.entity_records import vector_of
from streams.state.partitions.owning.manager import writer_name
from streams.state.records.replication import read_origin
from streams.state.snapshots.applied_records import find_divergence, from_headers, has_record
from streams.state.snapshots.authors import Authors
from streams.state.snapshots.format import (
    LOGS_KEY,
    LOST_RECORD,
    MANIFEST_KEY,
    REVIEW_KEY,
    TROUBLE_KEY,
    ReviewNote,
    origin_key,
)
from streams.state.snapshots.receipts import PAGE_PREFIX, page_before
from streams.state.snapshots.store import TABLE_INPUT_NOTE
from streams.state.tables.positions import InputNote
from streams.topics import APPLIED

_INPUT_PREFIX: Final = origin_key(TABLE_INPUT_NOTE)
_PREFIXES: Final = (PAGE_PREFIX, _INPUT_PREFIX)


async def accept(
    log_: Log,
    region: str,
    partition: int,
    skip: Mapping[str, int],
    *,
    has_peers: bool = True,
    before_rewinding: Callable[[Mapping[str, int]], Awaitable[None]] | None = None,
) -> dict[str, Any]:
    """Let a partition go on with its topics as they are; whoever holds it is shut out meanwhile.

    Args:
        log_: The region's log.
        region: Its name.
        partition: The partition.
        skip: Next offset to want of other regions' logs.
        has_peers: False if the operator gives up changes that have expired.
        before_rewinding: Told by region the offset from which its log may have other records now.

    Returns:
        What it was before and is now.

    Raises:
        ConfigError: The decision cannot be carried out like this.
        ForeignSnapshotError: No decision can make the snapshot ours.
        LogError: Kafka did not do its part.
    """
    # A refusal must not shut the holder out.
    await _look(log_, region, partition, skip, has_peers=has_peers)
    written = [(topics.SNAPSHOTS, partition), (topics.STATE, partition)]
    writer = await log_.open_writer_of(writer_name(region, partition), written)
    try:
        bounds, before = await _look(log_, region, partition, skip, has_peers=has_peers)
        after = accepted_manifest(before, region, bounds, skip)
        notes, headers = await _last_notes(log_, region, partition)
        last_records = kept_last_records(headers, before, after, region)
        records = accepted_records(after, region, await log_.topic_ids(APPLIED), last_records)
        for key, page in notes.items():
            if key.startswith(PAGE_PREFIX):  # the retry of a write that is lost must store it
                records.append(NewRecord(key, page_before(page, bounds[topics.STATE].end)))
        if stored := notes.get(REVIEW_KEY):
            note = ReviewNote.decode(stored)  # records that have replaced reviewed ones are new
            note = note._replace(reviewed_end=min(note.reviewed_end, bounds[topics.STATE].end))
            records.append(NewRecord(REVIEW_KEY, note._replace(unseen=None).encode()))
        end = bounds[topics.STATE].end
        troubled = json.loads(notes.get(TROUBLE_KEY, "{}")).get("topic")
        has_lost = troubled == topics.STATE or (before and before["state_offset"] > end)
        if has_lost:
            records += _rewound_inputs(notes)
        if before_rewinding is not None:
            has_other_cause = skip or troubled == topics.REPLICA
            await before_rewinding(
                skip if has_other_cause and not has_lost else {**skip, region: end}
            )
        await writer.append(topics.SNAPSHOTS, partition, records)
    finally:
        await writer.close()
    return {"region": region, "partition": partition, "before": before, "after": after}


def _rewound_inputs(notes: Mapping[bytes, bytes]) -> Iterator[NewRecord]:
    """Have the inputs of tables read again, because they may still hold the rows that are lost."""
    for key in (key for key in notes if key.startswith(_INPUT_PREFIX)):
        note = InputNote.decode(notes[key].decode())
        yield NewRecord(key, note.anew(note.topic_id, note.envelope).encode())


async def _look(
    log_: Log, region: str, partition: int, skip: Mapping[str, int], *, has_peers: bool
) -> tuple[dict[str, Bounds], Record | None]:
    """Return within which offsets the topics may go on, and the last manifest."""
    bounds = {topic: await _bounds(log_, topic, partition) for topic in APPLIED}
    notes, headers = await _last_notes(log_, region, partition)
    manifest = decode_event(notes[MANIFEST_KEY])[1] if MANIFEST_KEY in notes else None
    known, trouble = (json.loads(notes.get(key, "{}")) for key in (LOGS_KEY, TROUBLE_KEY))
    ids = await log_.topic_ids(APPLIED)
    recreated = {topic for topic in known if not may_be_same(known[topic], ids[topic])}
    own, replica = bounds[topics.STATE], bounds[topics.REPLICA]
    if topics.STATE in recreated:  # all that it holds is new
        bounds[topics.STATE] = own._replace(end=own.start)
    applied = {
        topic: last for topic, last in from_headers(headers).items() if topic not in recreated
    }
    diverged = await find_divergence(log_, partition, applied)
    if topics.STATE in diverged:  # what was written after the election is new, too
        bounds[topics.STATE] = own._replace(end=max(own.start, diverged[topics.STATE]))
    is_overrun = (manifest["replica_offset"] if manifest else 0) < replica.start
    if is_overrun or topics.REPLICA in {*recreated, *diverged, trouble.get("topic")}:
        # A record behind a hole would count the hole as applied. Peers ship all of it again.
        bounds[topics.REPLICA] = replica._replace(start=replica.end)
    if has_peers:
        _check_not_overrun(region, partition, manifest, bounds[topics.STATE])
    saved = vector_of(manifest["origins"]) if manifest else {}
    is_covered = own.start <= saved.get(region, 0) <= own.end
    is_replaced = topics.STATE in {*recreated, *diverged}
    if is_replaced or not is_covered or await _lacks_its_end(log_, partition, trouble):
        await _check_alone(log_, region, partition, saved)
    if skip:
        await _check_covered(log_, partition, manifest, bounds[topics.REPLICA], skip)
        _check_forward(saved, skip)
    return bounds, manifest


async def _bounds(log_: Log, topic: str, partition: int) -> Bounds:
    starts, ends = await log_.start_offsets(topic), await log_.end_offsets(topic)
    if partition not in ends:
        raise ConfigError("--partition", partition, f"{topic} has {len(ends)} partitions")
    return Bounds(starts[partition], ends[partition])


async def _last_notes(log_: Log, region: str, partition: int) -> tuple[dict[bytes, bytes], Headers]:
    """Return the snapshot's manifest, topic ids and trouble, if any, and the manifest's headers."""
    found: dict[bytes, bytes | None] = {}
    headers: Headers = ()
    authors = Authors()
    start, end = await _bounds(log_, topics.SNAPSHOTS, partition)
    at, ends = {partition: start}, {partition: end}
    async for _, record in records_until(log_, topics.SNAPSHOTS, at, ends):
        key = record.key or b""
        authors.note(record)
        if key in (MANIFEST_KEY, LOGS_KEY, REVIEW_KEY, TROUBLE_KEY) or key.startswith(_PREFIXES):
            found[key] = record.value
        if record.key == MANIFEST_KEY:
            headers = record.headers
    authors.check(region, partition)
    return {key: value for key, value in found.items() if value}, headers


def _check_not_overrun(
    region: str, partition: int, manifest: Record | None, bounds: Bounds
) -> None:
    """Refuse to count own changes as applied that are gone: peers would take them for removed."""
    saved = 0 if manifest is None else manifest["state_offset"]
    if saved < bounds.start:
        raise ConfigError(
            "--partition",
            partition,
            f"{topics.STATE} begins at {bounds.start} and the snapshot ends at {saved}: peers "
            "that take state from here would lose the changes in between. Run `dwcp federation "
            f"evict {region}` in the other regions, and start it with an empty Kafka under "
            "another name. If no other region holds its changes, add --no-peers",
        )


async def _lacks_its_end(log_: Log, partition: int, trouble: Mapping[str, Any]) -> bool:
    """Tell whether a node saw `dwcp.state` lose records, and nothing proves that they are back.

    Its length proves nothing, because producers go on writing.
    """
    if (trouble.get("topic"), trouble.get("reason")) != (topics.STATE, TRUNCATED):
        return False
    if LOST_RECORD not in trouble:
        return True
    offset, checksum = json.loads(trouble[LOST_RECORD])
    return not await has_record(log_, (topics.STATE, partition), offset, checksum)


async def _check_alone(log_: Log, region: str, partition: int, origins: Iterable[str]) -> None:
    """Refuse to go on without own changes that another region may hold."""
    if others := await sharing_regions(log_, region, origins):
        raise ConfigError(
            "--partition",
            partition,
            f"{topics.STATE} has lost changes that may be in {shown_names(others)}, so counters "
            f"would go back here. Stop the writers of {region}, and keep both histories with "
            "`dwcp topics salvage`: its --help has the steps. If those regions are gone for good, "
            f"or have evicted {region}, first run `dwcp federation evict` for each in {region}",
        )


def _check_forward(saved: Mapping[str, int], skip: Mapping[str, int]) -> None:
    """Refuse to take offsets of an origin again: its new changes would replace those we hold."""
    for origin, offset in skip.items():
        if offset < saved.get(origin, 0):
            raise ConfigError(
                "--offset",
                offset,
                f"this region holds the changes of {origin} before offset {saved[origin]}, and "
                f"going back would make counters wrong. If {origin} has lost them, keep both "
                "histories with `dwcp topics salvage`: its --help has the steps",
            )


async def _check_covered(
    log_: Log, partition: int, manifest: Record | None, bounds: Bounds, skip: Mapping[str, int]
) -> None:
    """Refuse while a replay would bring back the old positions of a skipped origin."""
    start = max(bounds.start, 0 if manifest is None else manifest["replica_offset"])
    at, ends = {partition: start}, {partition: bounds.end}
    async for _, record in records_until(log_, topics.REPLICA, at, ends):
        origin = read_origin(record.headers).region
        if origin in skip:
            raise ConfigError(
                "--origin",
                origin,
                "its records are not in a snapshot yet: stop the nodes gracefully (SIGTERM), so "
                "that the last snapshot covers them, and retry",
            )
