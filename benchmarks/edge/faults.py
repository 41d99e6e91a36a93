"""The mixed load of the overloads' benchmark on two regions and an edge, through faults."""

import asyncio
import contextlib
import tempfile
import time
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

from benchmarks.edge.cluster import EDGE, HUB, THIRD, EdgeCluster
from benchmarks.edge.network import EdgeNetwork
from benchmarks.overloads.phases import Phase
from benchmarks.overloads.site import PARTITION_COUNT, Site, id_in, patiently, site_of
from benchmarks.overloads.users import Adder, TableWriters, User, connect_users
from benchmarks.state_rates.regions import Regions
from benchmarks.state_rates.stock import produce
from dwcp.client.http import get_json
from schemas.errors import NodeError
from streams.topics import STATE
from tests.harness.upgrade.load import TopicLoad

Row = dict[str, Any]

_CALM_S: Final = 3.0  # of load before each fault, and after its recovery
_HEALTHY_S: Final = 90.0


async def run_faults(network: EdgeNetwork, progress: Callable[[str], None]) -> Row:
    """Return each fault's figures, and all that is wrong at the end."""
    async with contextlib.AsyncExitStack() as stack:
        progress("starting three regions")
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="dwcp-edge-"))
        cluster = EdgeCluster(network, Path(folder))
        stack.push_async_callback(cluster.stop)
        await cluster.start()
        await cluster.wait_for_routes()
        regions = Regions(cluster, PARTITION_COUNT)
        await regions.share_partitions()
        stack.enter_context(regions.producer)
        site = await stack.enter_async_context(site_of(regions))
        users = await _connect_users(site, stack)
        faults: dict[str, Callable[[], Awaitable[None]]] = {
            "warming up": partial(asyncio.sleep, 0),
            "none": partial(asyncio.sleep, 0),
            "the NAT's table is flushed": partial(asyncio.to_thread, network.flush_nat),
            "the edge's address changes": partial(asyncio.to_thread, network.change_address),
            "a node of the edge is killed": partial(cluster.kill_and_restart, EDGE),
            "a node of the hub is killed": partial(cluster.kill_and_restart, HUB),
        }
        rows = {}
        for name, fault in faults.items():
            progress(name)
            rows[name] = await _measure(site, users, fault)
        del rows["warming up"]
        progress("comparing with the model")
        return {"faults": rows, "wrong": await _wrong(site, users, network)}


async def _connect_users(site: Site, stack: contextlib.AsyncExitStack) -> dict[str, User]:
    regions = site.regions
    more: dict[str, User] = {
        "at the third": Adder(site, THIRD),
        "mirror back": TopicLoad(regions.peer, regions.origin, {"readings": 2}),
    }
    users = await connect_users(site, stack)
    for user in more.values():
        await user.connect(stack)
    return users | more


async def _measure(
    site: Site, users: Mapping[str, User], fault: Callable[[], Awaitable[None]]
) -> Row:
    phase = Phase(site, users)
    async with phase.running():
        await asyncio.sleep(_CALM_S)
        began_s = time.monotonic()
        faulting = asyncio.ensure_future(fault())
        await asyncio.wait([faulting], timeout=0.2)  # a restart goes on meanwhile
        await _write_everywhere(site)
        recovery_s = time.monotonic() - began_s
        await faulting
        await asyncio.sleep(_CALM_S)
    return {"recovery_s": recovery_s, **phase.figures}


async def _write_everywhere(site: Site) -> None:
    """Put an entity in each partition of each region, and wait until all regions show them all."""
    entities = []
    for region, producer in site.producers.items():
        ids = [id_in(partition, f"{region}-probe") for partition in range(PARTITION_COUNT)]
        puts = [site.model.put(entity, {"at_s": time.monotonic()}) for entity in ids]
        await asyncio.to_thread(produce, producer, STATE, puts)
        entities += ids

    async def has_arrived() -> bool:
        return site.shows(entities)

    await patiently(has_arrived, "a change of each region")


async def _wrong(site: Site, users: Mapping[str, User], network: EdgeNetwork) -> Row:
    wrong: Row = {**await site.wrong_counts()}
    for user in users.values():
        if isinstance(user, TableWriters):
            await asyncio.to_thread(user.check_outputs)
    if knock_count := network.knock_count():
        wrong["attempts to dial the edge"] = knock_count
    deadline_s = time.monotonic() + _HEALTHY_S
    while (problems := await _problems(site)) and time.monotonic() < deadline_s:  # noqa: ASYNC110
        await asyncio.sleep(1)
    return wrong | problems


async def _problems(site: Site) -> dict[str, list[str]]:
    """Return what each node that is not healthy complains of."""
    problems = {}
    for region in site.regions.cluster.regions.values():
        for node in region.nodes:
            try:
                status = await get_json(node.url, "/status")
            except NodeError as error:
                problems[node.name] = [str(error)]
                continue
            if status["health"] != "ok":
                problems[node.name] = [problem["cause"] for problem in status["problems"]]
    return problems
