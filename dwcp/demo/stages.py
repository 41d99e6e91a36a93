"""The stages that the demo's load leaves idle: a service's log, a forecast and gossip."""

import asyncio
import base64
import contextlib
import os
import time
import uuid
from collections.abc import Callable
from typing import Any, Final

from dwcp.client.http import get_json, post_json
from dwcp.client.moves import move_image
from dwcp.demo.cluster import DemoCluster, DemoRegion
from dwcp.demo.result import (
    ForecastResult,
    GossipResult,
    LogResult,
    forecast_failure,
    gossip_failure,
)
from dwcp.demo.run import POLL_S, STALL_S
from schemas.errors import NodeError
from streams.move.status import MoveOrder
from transport.amst.capacity import Evidence

LOG_PATH: Final = "/logs/scheduler"
ENTRY_COUNT: Final = 100
NARROW_MBIT_S: Final = 20.0  # slow enough for a busy machine to fill
SATURATED_S: Final = 10
FILLS_MAX: Final = 4
HORIZON_S: Final = 30
BYTES_PER_MBIT: Final = 125_000

Json = dict[str, Any]


async def count_agent_records(region: DemoRegion) -> dict[str, int]:
    """Return how many records each Faust agent has received, by Faust's own monitor."""
    (node,) = (await get_json(region.url, "/stats?scope=node"))["nodes"]
    return {agent["agent"]: agent["received"] for agent in node["agents"]}


async def replicate_log(cluster: DemoCluster) -> LogResult:
    """Append a consensus log in the first region, and read it back in each of the others."""
    origin, *targets = cluster.regions.values()
    entries = [
        {"term": 1, "index": index, "data": base64.b64encode(b"start vm-%d" % index).decode()}
        for index in range(1, ENTRY_COUNT + 1)
    ]
    names = [target.name for target in targets]
    await post_json(origin.url, LOG_PATH, {"entries": entries, "regions": names})
    is_equal = {
        target.name: await _eventually(
            target, f"{LOG_PATH}?limit={ENTRY_COUNT}", lambda page: page["entries"] == entries
        )
        for target in targets
    }
    return LogResult(origin.name, len(entries), is_equal)


async def forecast_link(cluster: DemoCluster, delay_ms: float, mbit_s: float) -> ForecastResult:
    """Narrow the first link and fill it with an image, because only a full link is forecast.

    Args:
        cluster: The link stays narrow afterwards.
        delay_ms: The link's delay, which it keeps.
        mbit_s: Its rate so far; 0 for no limit.
    """
    source, target, *_ = cluster.regions.values()
    mbit_s = min(mbit_s or NARROW_MBIT_S, NARROW_MBIT_S)
    for link in cluster.links[source.name, target.name]:
        link.reshape(delay_ms=delay_ms, rate_bytes_per_s=mbit_s * BYTES_PER_MBIT)
    for _ in range(FILLS_MAX):  # a stall, or the link's earlier rate, can outweigh one fill
        await _fill_link(source, target, mbit_s)
        forecast = await _read_forecast(source, target, mbit_s)
        if not forecast_failure(forecast):
            break
    return forecast


async def _fill_link(source: DemoRegion, target: DemoRegion, mbit_s: float) -> None:
    image = f"demo-{uuid.uuid4()}.img"  # --data-dir may hold the user's images
    source.images.mkdir(exist_ok=True)
    try:
        (source.images / image).write_bytes(os.urandom(int(mbit_s * BYTES_PER_MBIT * SATURATED_S)))
        await move_image(source.url, MoveOrder(image, target.name))
    finally:
        for region in (source, target):
            (region.images / image).unlink(missing_ok=True)


async def _read_forecast(source: DemoRegion, target: DemoRegion, mbit_s: float) -> ForecastResult:
    forecasts = (await get_json(source.url, "/forecasts"))["forecasts"]
    (forecast,) = (forecast for forecast in forecasts if forecast["peer"] == target.name)
    rates = {horizon["horizon_s"]: horizon["predicted_mbit_s"] for horizon in forecast["horizons"]}
    samples = forecast["sample_count"]
    lacked_cpu = forecast["is_lower_bound"] and forecast["evidence"] == Evidence.SATURATION
    # Of a link that was never saturated, the node shows TCP's estimate, which is no forecast.
    predicted = rates[HORIZON_S] if samples or lacked_cpu else None
    return ForecastResult(source.name, target.name, mbit_s, samples, predicted, lacked_cpu)


async def gossip_counter(cluster: DemoCluster, *, cut: bool) -> GossipResult:
    """Add 1 to a counter in every region, and wait until all read the sum.

    Args:
        cluster: Where.
        cut: Whether to cut the link between the first and the last region meanwhile.
    """
    regions = list(cluster.regions.values())
    first, last = regions[0], regions[-1]
    ends = [(first.name, last.name), (last.name, first.name)] if cut else []
    links = [link for pair in ends for link in cluster.links[pair]]
    entity = f"counter-{uuid.uuid4()}"
    for link in links:
        link.cut()
    for region in regions:
        await post_json(region.url, "/state", {"entity": entity, "add": {"/count": 1}})
    has_sum = {
        region.name: await _eventually(
            region, f"/state/{entity}", lambda read: read["document"] == {"count": len(regions)}
        )
        for region in regions
    }

    def outcome(status: Json) -> GossipResult:
        paths = [tuple(row["path"]) for row in status["origins"] if row["origin"] == first.name]
        return GossipResult(cut, max(paths, key=len, default=()), has_sum)

    await _eventually(last, "/status", lambda status: not gossip_failure(outcome(status)))
    result = outcome(await get_json(last.url, "/status"))
    for link in links:
        link.heal()
    # A later run in the same --data-dir must not find it in its audit.
    await post_json(first.url, "/state", {"entity": entity, "document": None})
    return result


async def _eventually(region: DemoRegion, path: str, is_right: Callable[[Json], bool]) -> bool:
    deadline_s = time.monotonic() + STALL_S
    while time.monotonic() < deadline_s:
        with contextlib.suppress(NodeError):  # 404 until it arrives
            if is_right(await get_json(region.url, path)):
                return True
        await asyncio.sleep(POLL_S)
    return False
