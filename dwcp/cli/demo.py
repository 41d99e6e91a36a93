"""`dwcp demo`: three regions on this machine."""

import asyncio
import contextlib
import dataclasses
import itertools
import shutil
import signal
import tempfile
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any

import click

from connectors.timing import first_of
from dwcp.cli.output import (
    FAILED,
    console,
    emit_json,
    json_option,
    progress_console,
)
from dwcp.topology import HELP, MESH, TOPOLOGIES, parse_regions
from schemas.errors import ConfigError

DIFF_BYTES = 64 << 20  # of each writer, for --diff
PARTITIONS = 4
RATE_PER_S = 100.0  # two cores carry it with little delay
WRITING_S = 30.0  # more changes than that rate writes within this time come faster
REGIONS = ("eu-west", "us-east", "ap-south")


@click.command(
    epilog="""\b
Examples:
  dwcp demo
  dwcp demo --events 50000 --cut 5
  dwcp demo --keep
  dwcp demo --regions a,b,c,d --topology line
  dwcp demo --kind patches --rate 0
  dwcp demo --input documents.jsonl --json
  dwcp demo --set hde.enabled=false

\b
Each line of --input is one change of an entity; null deletes it:
  {"entity": "vm-17", "type": "vm", "document": {"cpus": 4}}
  {"entity": "vm-17", "region": "eu-west", "document": null}
"type" is optional, and so is the "region" that writes the change.
"""
)
@click.option("--input", "path", help="JSONL of entity documents; - is stdin. Default: generated.")
@click.option(
    "--events",
    type=click.IntRange(min=1),
    help="Number of changes. Default: 3,000, or all of --input.",
)
@click.option(
    "--kind",
    type=click.Choice(["documents", "patches"]),
    default="documents",
    show_default=True,
    help="Generate whole documents, or patches of 2 to 5 fields.",
)
@click.option("--seed", default=1, show_default=True, help="Random seed.")
@click.option(
    "--rate",
    type=click.FloatRange(min=0),
    help="Changes per second in total; 0: unlimited. Default: 100, or enough to write --events "
    "in 30 s.",
)
@click.option(
    "--cut",
    default=0.0,
    show_default=True,
    metavar="SECONDS",
    help="Disconnect one region for this many seconds.",
)
@click.option(
    "--regions",
    default=",".join(REGIONS),
    show_default=True,
    help="Region names, comma-separated; at least two.",
)
@click.option(
    "--topology", type=click.Choice(TOPOLOGIES), default=MESH, show_default=True, help=HELP
)
@click.option("--delay-ms", default=25.0, show_default=True, help="One-way delay of the links.")
@click.option(
    "--link-mbit", default=100.0, show_default=True, help="Rate limit of each link; 0: none."
)
@click.option("--diff", is_flag=True, help="Producers send only the fields that changed.")
@click.option("--plain", is_flag=True, help="Turn TLS off on links.")
@click.option(
    "--set",
    "settings",
    multiple=True,
    metavar="SECTION.NAME=VALUE",
    help="Override a setting on every node (`dwcp config show` lists them); may be repeated.",
)
@click.option(
    "--keep",
    is_flag=True,
    help="Keep running under load, with a console, until Ctrl-C.",
)
@click.option(
    "--data-dir", type=click.Path(path_type=Path), help="Keep data and logs in this directory."
)
@json_option
def demo(data_dir: Path | None, *, as_json: bool, keep: bool, **options: Any) -> None:
    """Run local regions under load, and check that they converge.

    Then mirror a topic, share a table, replicate a consensus log, forecast a link, and gossip
    around a cut.

    Exit code 1: a stage failed. The report's last lines name it, as `failures` does in JSON.
    """
    from dwcp.demo.view import render_result  # noqa: PLC0415 - `dwcp --help` stays fast
    from dwcp.node.logs import configure_logs  # noqa: PLC0415

    configure_logs(as_json=False, level="error")
    first, *others = options["regions"] = parse_regions(options["regions"])
    if not others:
        raise ConfigError("--regions", first, "name at least two regions")
    folder = data_dir or Path(tempfile.mkdtemp(prefix="dwcp-demo-"))
    try:
        if keep:
            asyncio.run(_keep(folder.absolute(), options))
            return
        result = asyncio.run(_demo(folder.absolute(), options))
    finally:
        if data_dir is None:
            shutil.rmtree(folder, ignore_errors=True)
    console.print(render_result(result))
    if as_json:
        emit_json(result.to_json())
    if not result.has_passed:
        raise SystemExit(FAILED)


async def _demo(folder: Path, options: dict[str, Any]) -> Any:
    from rich.live import Live  # noqa: PLC0415

    from dwcp.demo.live import snapshot_of  # noqa: PLC0415
    from dwcp.demo.run import Progress, run_demo  # noqa: PLC0415
    from dwcp.demo.view import render_live  # noqa: PLC0415

    plan = _plan(options)
    async with _cluster(folder, options) as cluster:
        with Live(console=progress_console, auto_refresh=False, transient=True) as live:

            def show(progress: Progress) -> None:
                live.update(render_live(snapshot_of(progress)), refresh=True)

            result = await run_demo(plan, cluster, show)
        # Afterwards, so that the link figures count state alone.
        stages = await _later_stages(cluster, options, has_converged=result.converged)
        return dataclasses.replace(result, **stages)


async def _later_stages(
    cluster: Any, options: dict[str, Any], *, has_converged: bool
) -> dict[str, Any]:
    """Run the stages that `--set` has not turned off; return their fields of the result."""
    from dwcp.demo import stages  # noqa: PLC0415
    from dwcp.demo.mirror import mirror_topic  # noqa: PLC0415
    from dwcp.demo.table import share_table  # noqa: PLC0415

    def is_on(section: str, name: str = "enabled") -> bool:
        return bool(node_config(options["settings"]).get(section, {}).get(name, True))

    results: dict[str, Any] = {}
    source, target, *others = cluster.regions.values()
    if is_on("mirror"):
        with progress_console.status(f"mirroring a topic from {source.name} to {target.name}"):
            results["mirror"] = await mirror_topic(source, target)
    if not has_converged:
        return results
    with progress_console.status(f"writing one table in {source.name} and {target.name}"):
        results["table"] = await share_table(cluster)
    if is_on("mirror") and is_on("consensus", "accept_logs"):
        with progress_console.status("replicating a consensus log"):
            results["log"] = await stages.replicate_log(cluster)
    if is_on("forecast"):
        with progress_console.status("filling a link to forecast its bandwidth"):
            shape = options["delay_ms"], options["link_mbit"]
            results["forecast"] = await stages.forecast_link(cluster, *shape)
    if is_on("gossip"):
        with progress_console.status("merging a counter by gossip"):
            has_detour = bool(others) and options["topology"] in (MESH, "ring")
            results["gossip"] = await stages.gossip_counter(cluster, cut=has_detour)
    return results | {"agent_records": await stages.count_agent_records(source)}


async def _keep(folder: Path, options: dict[str, Any]) -> None:
    """Keep regions up until a signal comes."""
    from dwcp.demo.steady import steady_load  # noqa: PLC0415

    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    async with _cluster(folder, options) as cluster:
        for region, url in cluster.urls.items():
            console.print(f"{region}: console {url}  Kafka {cluster.bootstraps[region]}")
        console.print("Open a console and try cutting a link. Press Ctrl-C to stop.")
        rate_per_s = options["rate"] or RATE_PER_S
        async with steady_load(cluster.bootstraps, rate_per_s) as writing:
            await first_of(writing, stop.wait())


@contextlib.asynccontextmanager
async def _cluster(folder: Path, options: dict[str, Any]) -> AsyncIterator[Any]:
    from connectors.embedded.host import OPEN_TO_ALL  # noqa: PLC0415
    from dwcp.cli.jars import fetch_jars_for  # noqa: PLC0415
    from dwcp.demo.cluster import ClusterSettings, DemoCluster  # noqa: PLC0415

    data_dirs = [folder / name / "kafka" for name in options["regions"]]
    await asyncio.to_thread(fetch_jars_for, data_dirs)
    mbit = options["link_mbit"]
    config = node_config(options["settings"])
    settings = ClusterSettings(
        regions=options["regions"],
        topology=options["topology"],
        gossip=True,
        data_dir=folder,
        delay_ms=options["delay_ms"],
        rate_bytes_per_s=mbit * 125_000 if mbit else None,
        partition_count=PARTITIONS,
        is_plain=options["plain"],
        node_config=config,
    )
    cluster = DemoCluster(settings)
    progress_console.print(OPEN_TO_ALL)
    try:
        count = len(cluster.regions)
        with progress_console.status(f"starting {count} brokers and {count} nodes"):
            await cluster.start()
            await cluster.wait_for_routes()
        yield cluster
    finally:
        await cluster.stop()


def node_config(settings: Sequence[str]) -> dict[str, dict[str, Any]]:
    """Return `section.name=value` texts as sections of a configuration; values are YAML.

    Raises:
        ConfigError: One is not of that form.
    """
    from schemas.text.decoding import TextError  # noqa: PLC0415
    from schemas.text.strict_yaml import parse_yaml  # noqa: PLC0415

    sections: dict[str, dict[str, Any]] = {}
    for text in settings:
        place, has_value, value = text.partition("=")
        section, _, name = place.partition(".")
        if not (has_value and section and name) or "." in name:
            raise ConfigError("--set", text, "write section.name=value, like hde.enabled=false")
        try:
            parsed, repeated_keys = parse_yaml(value)
        except TextError as error:
            raise ConfigError("--set", text, f"write the value as YAML ({error})") from error
        if repeated_keys:
            raise ConfigError("--set", text, repeated_keys[0].cause)
        sections.setdefault(section, {})[name] = parsed
    return sections


def _plan(options: dict[str, Any]) -> Any:
    from dwcp.demo.generator import generate  # noqa: PLC0415
    from dwcp.demo.run import DemoPlan  # noqa: PLC0415
    from dwcp.inputs.documents import read_jsonl  # noqa: PLC0415
    from schemas.text.decoding import LINE_CHARS_MAX  # noqa: PLC0415

    path, count = options["path"], options["events"]
    total = count
    if path is None:
        total = count or 3_000
        kind, seed = options["kind"], options["seed"]
        items: Any = generate(kind, total, options["regions"], seed)
        name = f"generated {kind}, seed {seed}"
    else:
        items, name = itertools.islice(read_jsonl(path, LINE_CHARS_MAX), count), path
        if path != "-":
            checked = itertools.islice(read_jsonl(path, LINE_CHARS_MAX), count)
            lines = sum(1 for _ in checked)
            if not lines:
                raise ConfigError("--input", path, "the file holds no changes")
            total = lines
    rate_per_s = max(RATE_PER_S, (total or 0) / WRITING_S)
    return DemoPlan(
        items=items,
        input_name=name,
        total=total,
        rate_per_s=rate_per_s if options["rate"] is None else options["rate"],
        cut_s=options["cut"],
        partition_count=PARTITIONS,
        diff_bytes=DIFF_BYTES if options["diff"] else 0,
    )
