"""Reads `/watch?from=` of a simulated region, without HTTP."""

import contextlib
import json
from functools import partial

from connectors.memory import MemoryLog
from streams.state.live.resumable import ResumableWatches
from streams.state.live.source import Source
from streams.state.queries.filters import Filter
from streams.web.server.forwarding import Forwarder, Neighbours
from streams.web.tables import left_out_of_merged


async def no_others():
    return [], []


def watches_of(region):
    node, forwarder = region.node, Forwarder(Neighbours())
    source = Source(
        MemoryLog(region.cluster),
        node.manager.view,
        forwarder,
        no_others,
        node.merged.to_json,
        partial(left_out_of_merged, node.merged, forwarder),
    )
    return ResumableWatches(source)


def lines_of(region, start, prefix=""):
    return lines_from(watches_of(region), start, Filter(prefix))


async def lines_from(watches, start, wanted, held_ids=None):
    rest = b""
    async with contextlib.aclosing(await watches.open(start, wanted, held_ids)) as chunks:
        async for chunk in chunks:
            *lines, rest = (rest + chunk).split(b"\n")
            for line in lines:
                yield json.loads(line)


async def until_caught_up(lines):
    read = [await anext(lines)]
    while not read[-1].get("caught_up"):
        read.append(await anext(lines))
    return read


async def watched(region, start, prefix=""):
    async with contextlib.aclosing(lines_of(region, start, prefix)) as lines:
        return await until_caught_up(lines)


def changes(lines):
    return [(line["entity"], line["version"], line["document"]) for line in lines if "type" in line]
