"""The order of a run. Each fleet gets new regions; each shape writes all VMs, then is measured."""

import asyncio
import contextlib
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from statistics import fmean, median
from typing import Any, NamedTuple

from benchmarks.state_rates import everyday, shared_tables
from benchmarks.state_rates.delays import CHANGES_PER_S, time_changes
from benchmarks.state_rates.fleet import Fleet, Message, Shape
from benchmarks.state_rates.profiles import sampling
from benchmarks.state_rates.regions import ORIGIN, Regions, two_regions
from benchmarks.state_rates.rivals import Rival, measure_rivals
from benchmarks.state_rates.tools import tool
from tests.harness.releases import SIXTH

Row = dict[str, Any]
_BEGAN_S = time.monotonic()


class Plan(NamedTuple):
    """The command's options."""

    shapes: Sequence[Shape]
    fleets: Sequence[int]
    rivals: Sequence[Rival]
    changes: int
    rounds: int
    delays: int
    nodes: int
    partitions: int
    everyday: everyday.Load
    everyday_partitions: Sequence[int]
    table_rows: Sequence[int]
    release: str | None
    profile: Path | None


async def run_plan(plan: Plan) -> dict[str, Any]:
    """Return a row for each fleet and shape, and each fleet's delays."""
    if Rival.QUIX in plan.rivals or plan.profile:
        tool("python")  # installing it later would disturb a measurement
    if plan.profile:
        plan.profile.mkdir(parents=True, exist_ok=True)
    rows, lone_rows = [], []
    for size in plan.fleets if plan.shapes else ():
        rows += await _run_fleet(plan, size)
        if plan.nodes > 1:
            lone_rows += await _run_fleet(plan._replace(nodes=1, rivals=(), profile=None), size)
    delays = await _run_delays(plan) if plan.delays else []
    merged_delays_ms = {
        f"{row['fleet']:,} entities": row["merged_ms"]
        for row in delays
        if row["release"] == plan.release
    }
    report = {"release": plan.release, "rows": rows, "one_node_rows": lone_rows, "delays": delays}
    others = await _run_everyday(plan) | await _run_tables(plan)
    return report | {"merged_delay_ms": merged_delays_ms} | others


async def _run_tables(plan: Plan) -> dict[str, list[Row]]:
    if plan.release or not plan.table_rows:
        return {"table_costs": [], "table_loads": []}
    costs = await shared_tables.measure_costs(plan.changes, plan.partitions, _progress)
    loads = []
    for row_count in plan.table_rows:
        _progress(f"table: loading {row_count:,} rows")
        loads.append(await shared_tables.measure_load(row_count, plan.partitions))
    return {"table_costs": costs, "table_loads": loads}


async def _run_everyday(plan: Plan) -> dict[str, list[Row]]:
    loads = {plan.release or everyday.THIS_TREE: plan.everyday}
    if Rival.RELEASE in plan.rivals and not plan.release:
        loads[SIXTH] = plan.everyday
        if CHANGES_PER_S in plan.everyday.rates:
            loads[everyday.PACED] = plan.everyday._replace(rates=[CHANGES_PER_S], writers=[])
    cases = [(count, subject) for count in plan.everyday_partitions for subject in loads]
    report: dict[str, list[Row]] = {"steady": [], "writers": [], "everyday_checks": []}
    for count, subject in cases if plan.everyday.rates or plan.everyday.writers else ():
        rivals = plan.rivals if subject == cases[0][1] else ()
        results = await everyday.measure(loads[subject], count, subject, rivals, _progress)
        report["steady"] += (row._asdict() for row in results.steady)
        report["writers"] += (row._asdict() for row in results.writers)
        check = {
            "partitions": count,
            "release": everyday.commit_of(subject),
            "wrong": results.wrong,
        }
        report["everyday_checks"].append(check)
    return report


async def _run_fleet(plan: Plan, size: int) -> list[Row]:
    _progress(f"{size:,} VMs: starting {plan.release or 'this tree'}, {plan.nodes} in each region")
    fleet, rows = Fleet(size, ORIGIN, plan.partitions), []
    async with two_regions(plan.nodes, plan.partitions, plan.release) as regions:
        idle_mb = regions.memory_mb()
        for shape in plan.shapes:
            if shape is not Shape.PATCH:
                await _write_all(regions, fleet, shape)
                rows.append(await _run_shape(plan, regions, fleet, shape))
        if not rows:
            await _write_all(regions, fleet, Shape.PUT)
        if Shape.PATCH in plan.shapes:
            rows.append(await _run_shape(plan, regions, fleet, Shape.PATCH))
    for row in rows:
        for name, node in row["nodes"].items():
            node["idle_memory_mb"] = round(idle_mb[name])
    return rows


async def _run_delays(plan: Plan) -> list[Row]:
    """Time this tree and 0.5.0 in turns, because the machine's speed drifts."""
    cases = [(size, plan.release) for size in plan.fleets]
    if Rival.RELEASE in plan.rivals and not plan.release:
        cases.append((plan.fleets[0], SIXTH))
    rounds = [[await _time_fleet(plan, *case) for case in cases] for _ in range(plan.rounds)]
    return [
        {"fleet": size, "release": release, "rounds": turns}
        | {
            figure: {name: median(turn[figure][name] for turn in turns) for name in percentiles}
            for figure, percentiles in turns[0].items()
        }
        for (size, release), *turns in zip(cases, *rounds, strict=True)
    ]


async def _time_fleet(plan: Plan, size: int, release: str | None) -> Row:
    """Use new regions, so that every case has the same history and equally warm brokers."""
    _progress(f"{size:,} VMs: timing {release or 'this tree'} at {CHANGES_PER_S} changes a second")
    fleet = Fleet(size, ORIGIN, plan.partitions)
    async with two_regions(plan.nodes, plan.partitions, release) as regions:
        await _write_all(regions, fleet, Shape.PUT)
        await time_changes(regions, fleet, max(1, plan.delays // 2))  # to warm up
        return await time_changes(regions, fleet, plan.delays)


async def _write_all(regions: Regions, fleet: Fleet, shape: Shape) -> None:
    _progress(f"{shape}: writing each VM once")
    messages = await asyncio.to_thread(fleet.messages, shape, fleet.ids)
    await regions.write(messages, fleet.change_count)


async def _run_shape(plan: Plan, regions: Regions, fleet: Fleet, shape: Shape) -> Row:
    turns, size = [], len(fleet.ids)
    for _ in range(plan.rounds):
        _progress(f"{shape}: {plan.changes:,} changes of known VMs")
        messages = await asyncio.to_thread(fleet.messages, shape, fleet.at_random(plan.changes))
        async with contextlib.AsyncExitStack() as stack:
            if plan.profile:
                pids = {
                    plan.profile / f"{shape}-{size}-{name}.txt": process.pid
                    for name, process in regions.processes.items()
                }
                await stack.enter_async_context(sampling(pids))
            turns.append(await _turn(regions, messages, fleet.change_count))
    totals = {figure: median(turn[figure] for turn in turns) for figure in turns[0]}
    memory_mb = regions.memory_mb()
    _progress(f"{shape}: {plan.changes / totals['s']:,.0f} a second; rivals, and the check")
    rivals = await measure_rivals(regions, plan.rivals, f"rival.{shape}", messages)
    floor_us = rivals.get("floor_cpu_us")
    nodes: dict[str, Row] = {
        name: {
            "cpu_us": round(1e6 * totals[name] / plan.changes, 1),
            "floors": round(1e6 * totals[name] / floor_us, 2) if floor_us else None,
            "memory_mb": round(memory_mb[name]),
        }
        for name in regions.processes
    }
    event_bytes = sum(len(message.value) for message in messages)
    sums = {"event_bytes": event_bytes, "wire_bytes": totals["wire_bytes"], **rivals}
    return {
        "name": shape,
        "fleet": size,
        "changes_per_s": round(plan.changes / totals["s"]),
        "node_cpu_us": max(node["cpu_us"] for node in nodes.values()),
        "nodes": nodes,
        "document_bytes": round(fmean(len(fleet.text(vm)) for vm in fleet.ids[:1_000])),
        **{figure: round(total / plan.changes, 1) for figure, total in sums.items()},
        "wrong": await asyncio.to_thread(regions.wrong_counts, fleet),
    }


async def _turn(regions: Regions, messages: Sequence[Message], total: int) -> dict[str, float]:
    """Return the seconds, the wire bytes and each node's CPU seconds until all is published."""

    def counters() -> dict[str, float]:
        return {"s": time.monotonic(), "wire_bytes": regions.wire_bytes(), **regions.cpu_s()}

    before = counters()
    await regions.write(messages, total)
    return {figure: value - before[figure] for figure, value in counters().items()}


def _progress(text: str) -> None:
    print(f"{time.monotonic() - _BEGAN_S:4.0f} s  {text}", file=sys.stderr)
