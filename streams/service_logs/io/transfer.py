"""Turns a history into the records that a takeover writes, here or through a tunnel."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Iterator
from dataclasses import replace
from typing import Final

from schemas.errors import LinkClosedError, ResidencyError
from streams.links.tunnel import Tunnel
from streams.mirror.rules.topic_gate import Use
from streams.security.io.lease import Lease
from streams.service_logs.epochs import Overwrite, with_overwrite
from streams.service_logs.errors import LogNotFoundError, RegionUnreachableError
from streams.service_logs.io.catalog import LogCatalog, topic_of
from streams.service_logs.io.regions import TRANSFER, Tunnels
from streams.service_logs.io.sections import sections_of
from streams.service_logs.records import (
    Begin,
    Body,
    Open,
    Stamp,
    Unknown,
    Unreadable,
    encode,
    parse,
)

WINDOW: Final = 2  # records; tunnels share the connection that carries heartbeats
STALL_S: Final = 60.0

Exported = AsyncGenerator[tuple[Body, Stamp], None]


async def export(catalog: LogCatalog, name: str, *, discards_slip: bool = False) -> Exported:
    """Yield `Open` and `Begin` of the latest history, its entries and snapshot, and `Open` again.

    All have the stamp that the history had at the first one. With `discards_slip`, the history
    ends before the first empty snapshot that has replaced its entries.
    """
    await catalog.list_topics()
    await catalog.refresh(name)
    stored = catalog.latest(name)
    if stored is None:
        raise LogNotFoundError(f"{catalog.region} no longer holds {name!r}")
    history = stored.history
    stamp = history.stamp
    lineage = replace(history.lineage, epoch=catalog.epoch_of(stored))
    stretches = [*history.covered, history.newest]
    if any(each.index.inherited_floor != each.index.floor for each in stretches):
        stretches = [history.newest]  # the covered entries do not fit a log
    overwrites = history.overwrites
    if discards_slip and (bridged := history.bridged()):
        stretches = history.covered[:1]
        _, slip_index = bridged[0]
        overwrites = with_overwrite(overwrites, Overwrite(stamp.epoch, stamp.position, slip_index))
    end = Open(stretches[-1].index.end)
    oldest = stretches[0].index
    begin = Begin(lineage, oldest.inherited_floor, oldest.leader_term, overwrites)
    sections = list(  # before the history can change
        sections_of(stored, history, stretches, begin.floor.index)
    )
    yield end, stamp
    yield begin, stamp
    for section in sections:
        async with contextlib.aclosing(section):
            async for body in section:
                yield body, stamp
    yield end, stamp


async def serve(catalog: LogCatalog, lease: Lease, tunnel: Tunnel) -> None:
    """Send `export` to a member of the log, one record for each message that it sends."""
    name = (await tunnel.receive()).decode(errors="replace")
    await catalog.settings.catch_up()
    if tunnel.path[0] not in catalog.settings.membership(name).members:
        raise ResidencyError(f"{tunnel.path[0]} is no target of {name!r}")
    async with contextlib.aclosing(export(catalog, name)) as records:
        async for body, stamp in records:
            await tunnel.receive()
            await lease.renew()
            for region in tunnel.path[:-1]:  # for each record, because the rules can change
                if refusal := catalog.gate.refusal(topic_of(name), region, Use.RECORDS):
                    raise ResidencyError(refusal)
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
            if isinstance(body, Unreadable | Unknown) or stamp is None:
                raise LinkClosedError("one of its records is damaged, or of a later release")
            yield body, stamp


@contextlib.contextmanager
def _failing_as(region: str) -> Iterator[None]:
    try:
        yield
    except (LinkClosedError, TimeoutError) as error:
        cause = str(error) or f"nothing came for {STALL_S:g} s"
        text = f"the copy of {region} did not arrive ({cause}): promote again"
        raise RegionUnreachableError(text) from error
