"""Turns a history into the records that a takeover writes, here or through a tunnel."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Iterator
from dataclasses import replace
from typing import Final

from schemas.errors import LinkClosedError, ResidencyError
from schemas.registry import Record
from streams.mirror.protocol.tunnel import Tunnel
from streams.service_logs.errors import LogNotFoundError, RegionUnreachableError
from streams.service_logs.io.appends import bodies_of, entry_bytes_max
from streams.service_logs.io.catalog import LogCatalog, topic_of
from streams.service_logs.io.reads import read_chunks, read_entries
from streams.service_logs.io.regions import TRANSFER, Tunnels
from streams.service_logs.records import (
    PIECE_BYTES,
    Begin,
    Body,
    Open,
    Stamp,
    Unreadable,
    encode,
    parse,
)

WINDOW: Final = 2  # records; tunnels share the connection that carries heartbeats
STALL_S: Final = 60.0

Exported = AsyncGenerator[tuple[Body, Stamp], None]


async def export(catalog: LogCatalog, name: str) -> Exported:
    """Yield `Open` and `Begin` of the latest history, its entries and snapshot, and `Open` again.

    All have the stamp that the history had at the first one.
    """
    await catalog.list_topics()
    await catalog.refresh(name)
    stored = catalog.latest(name)
    if stored is None:
        raise LogNotFoundError(f"{catalog.region} no longer holds {name!r}")
    history = stored.history
    index = history.index
    stamp = history.stamp
    snapshot = history.snapshot
    end = Open(index.end)
    lineage = replace(history.lineage, epoch=catalog.epoch_of(stored))
    begin = Begin(lineage, index.inherited_floor, index.leader_term, history.overwrites)
    appended = read_entries(stored, history, begin.floor.index + 1, index.entry_count)
    chunks = read_chunks(stored, history)
    async with contextlib.aclosing(appended), contextlib.aclosing(chunks):
        yield end, stamp
        yield begin, stamp
        batch = {"log": name, "leader_term": begin.leader_term, "previous_term": None}
        previous_index = begin.floor.index
        async for entries in _regrouped(appended):
            inherited = {**batch, "previous_index": previous_index, "entries": entries}
            for body in bodies_of(inherited, is_inherited=True):
                yield body, stamp
            previous_index = entries[-1]["index"]
        async for chunk in chunks:
            yield chunk, stamp
    if snapshot is not None:
        yield snapshot, stamp
    yield end, stamp


async def serve(catalog: LogCatalog, tunnel: Tunnel) -> None:
    """Send `export` to a member of the log, one record for each message that it sends."""
    name = (await tunnel.receive()).decode(errors="replace")
    await catalog.settings.catch_up()
    if tunnel.path[0] not in catalog.settings.membership(name).members:
        raise ResidencyError(f"{tunnel.path[0]} is no target of {name!r}")
    for region in tunnel.path[:-1]:
        if refusal := catalog.residency.refusal(topic_of(name), region):
            raise ResidencyError(refusal)
    async with contextlib.aclosing(export(catalog, name)) as records:
        async for body, stamp in records:
            await tunnel.receive()
            tunnel.send(encode(body, stamp))


async def fetch(tunnels: Tunnels, region: str, name: str) -> Exported:
    """Yield another region's `export`; the caller stops at its end."""
    with _failing_as(region), contextlib.closing(tunnels.open(region, TRANSFER)) as tunnel:
        tunnel.send(name.encode())
        for _ in range(WINDOW):
            tunnel.send(b"")
        while True:
            async with asyncio.timeout(STALL_S):
                value = await tunnel.receive()
            tunnel.send(b"")
            body, stamp = parse(value)
            if isinstance(body, Unreadable) or stamp is None:
                raise LinkClosedError("one of its records is damaged")
            yield body, stamp


@contextlib.contextmanager
def _failing_as(region: str) -> Iterator[None]:
    try:
        yield
    except (LinkClosedError, TimeoutError) as error:
        cause = str(error) or f"nothing came for {STALL_S:g} s"
        text = f"the copy of {region} did not arrive ({cause}): promote again"
        raise RegionUnreachableError(text) from error


async def _regrouped(
    appended: AsyncGenerator[list[Record], None],
) -> AsyncGenerator[list[Record], None]:
    group: list[Record] = []
    size_bytes = 0
    async for entries in appended:
        for entry in entries:
            entry_bytes = entry_bytes_max(entry)
            if group and size_bytes + entry_bytes > PIECE_BYTES:
                yield group
                group = []
                size_bytes = 0
            group.append(entry)
            size_bytes += entry_bytes
    if group:
        yield group
