"""`dwcp link`: what links do, how fast they are."""

import asyncio
from pathlib import Path
from typing import Any

import click
from rich.table import Table

from dwcp.cli.client import access_options, asks_node, url_option
from dwcp.cli.output import console, emit_json, json_option, progress_console
from dwcp.client.http import NodeAccess, get_json, post_json
from dwcp.plots.link import draw_link
from schemas.errors import ConfigError

_DECISIONS_SHOWN = 12


@click.group(
    epilog="""\b
Examples:
  dwcp link status --url http://127.0.0.1:6066
  dwcp link plot --out links.svg
  dwcp link shape --peer iad --mbit-s 50
""",
)
def link() -> None:
    """Show links and limit their rate."""


@link.command(
    epilog="""\b
Examples:
  dwcp link status
  dwcp link status --probe us-east --json
"""
)
@click.option(
    "--probe",
    "peers",
    multiple=True,
    metavar="REGION",
    help="First measure the link to this peer, with at most 128 MiB; may be repeated.",
)
@asks_node
def status(url: str, access: NodeAccess, peers: tuple[str, ...], *, as_json: bool) -> None:
    """Show each link's capacity, throughput and data streams.

    The exit code is 1 if a link that --probe names could not be measured.
    """
    probes = []
    for peer in peers:
        with progress_console.status("probing"):
            probes.append(asyncio.run(post_json(url, "/links/probe", {"peer": peer}, access)))
    answer = asyncio.run(get_json(url, "/links", access))
    links = answer["links"]
    capacities = answer["capacities"]
    if as_json:
        emit_json({"links": links, "capacities": capacities, "probes": probes})
    else:
        for line in (*map(_probe_line, probes), *map(_capacity_line, capacities)):
            console.print(line)
        console.print(_status_table(links))
        for one in links:
            console.print(_decision_table(one))
    if any(probe["obstacle"] for probe in probes):
        raise SystemExit(1)


@link.command()
@url_option
@click.option("--peer", help="Only the links to this region.")
@click.option(
    "--out",
    type=click.Path(path_type=Path),
    default=Path("links.svg"),
    help="SVG file to write.",
    show_default=True,
)
@access_options
@json_option
def plot(url: str, peer: str | None, out: Path, access: NodeAccess, *, as_json: bool) -> None:
    """Plot each link's recent goodput, streams and round-trip time."""
    links = asyncio.run(get_json(url, "/links", access))["links"]
    chosen = [one for one in links if peer in (None, one["peer"])]
    if not chosen:
        known = ", ".join(sorted({one["peer"] for one in links})) or "no peer at all"
        raise ConfigError("--peer", peer, f"the node has links to {known}")
    files = []
    for number, one in enumerate(chosen):
        name = out if len(chosen) == 1 else out.with_stem(f"{out.stem}-{number + 1}")
        title = f"{one['region']} to {one['peer']} ({one['node'] or 'no session'})"
        name.write_text(draw_link(one, title))
        files.append(str(name))
        console.print(f"{title}: {name}")
    if as_json:
        emit_json({"files": files})


@link.command(
    epilog="""\b
Examples:
  dwcp link shape
  dwcp link shape --peer iad --mbit-s 50 --share bulk=4
"""
)
@url_option
@click.option("--peer", help="Only the links to this region.")
@click.option("--mbit-s", type=float, help="Rate of all data streams to a peer; 0: no limit.")
@click.option(
    "--share",
    "shares",
    multiple=True,
    metavar="CLASS=WEIGHT",
    help="Weight of state, catch_up or bulk; may be repeated.",
)
@access_options
@json_option
def shape(
    url: str,
    peer: str | None,
    mbit_s: float | None,
    shares: tuple[str, ...],
    access: NodeAccess,
    *,
    as_json: bool,
) -> None:
    """Show or change a node's rate limits and traffic weights.

    A change applies to this node until it restarts. To keep it, set `link.pacing_mbit_s` and
    `link.shares`.
    """
    wanted: dict[str, Any] = {}
    if mbit_s is not None:
        wanted["pacing_mbit_s"] = mbit_s
    if shares:
        wanted["shares"] = dict(map(_share, shares))
    if wanted:
        named = {} if peer is None else {"peer": peer}
        answer = asyncio.run(post_json(url, "/links/shape", named | wanted, access))
    else:
        answer = asyncio.run(get_json(url, "/links/shape", access))
    shapes = [one for one in answer["shapes"] if peer in (None, one["peer"])]
    if as_json:
        emit_json({"shapes": shapes})
        return
    console.print(_shape_table(shapes))


def _probe_line(probe: dict[str, Any]) -> str:
    if probe["obstacle"]:
        return f"The link to {probe['peer']} was not measured: {probe['obstacle']}"
    if not probe["probe_bytes"]:
        return f"The link to {probe['peer']} needs no probe: it has just been measured"
    sent = f"{probe['probe_bytes'] / 2**20:,.1f} MiB in {probe['probe_s']:.1f} s"
    line = f"Probe to {probe['peer']}: {probe['probe_mbit_s']:,.2f} Mbit/s from {sent}"
    if probe["budget_left_bytes"] is None:
        return line
    return f"{line}, {probe['budget_left_bytes'] >> 20:,} MiB of today's budget left"


def _capacity_line(capacity: dict[str, Any]) -> str:
    start = f"Capacity to {capacity['peer']}:"
    if capacity["knowledge"] == "unknown":
        return f"{start} unknown"
    if capacity["knowledge"] == "lower_bound":
        bound = f"at least {capacity['mbit_s']:,.3f} Mbit/s"
        return f"{start} {bound}; --probe {capacity['peer']} measures it"
    evidence = f"{capacity['evidence']}, {capacity['age_s']:.0f} s ago"
    return f"{start} {capacity['mbit_s']:,.2f} Mbit/s ({evidence})"


def _share(text: str) -> tuple[str, int]:
    name, _, weight = text.partition("=")
    if not weight.isdecimal():
        raise ConfigError("--share", text, "write it as bulk=4")
    return name, int(weight)


def _shape_table(shapes: list[dict[str, Any]]) -> Table:
    table = Table("to", box=None)
    for name in ("rate", "state", "catch-up", "bulk"):
        table.add_column(name, justify="right")
    for one in shapes:
        rate = f"{one['pacing_mbit_s']:,.1f} Mbit/s" if one["pacing_mbit_s"] else "no limit"
        table.add_row(one["peer"], rate, *map(str, one["shares"].values()))
    return table


def _status_table(links: list[dict[str, Any]]) -> Table:
    table = Table(box=None)
    names = ("to", "node", "streams", "goodput", "RTT / min", "repeated", "queue", "limited by")
    for name in names:
        table.add_column(name, justify="left" if name in names[:2] else "right")
    for one in links:
        last = one["samples"][-1] if one["samples"] else None
        if last is None:
            table.add_row(one["peer"], one["node"], "-", "-", "-", "-", "-", "-")
            continue
        table.add_row(
            one["peer"],
            one["node"],
            f"{last['stream_count']} {last['congestion_control']}",
            f"{last['goodput_bytes_per_s'] * 8e-6:.1f} Mbit/s",
            f"{last['rtt_us'] / 1e3:.1f} / {last['min_rtt_us'] / 1e3:.1f} ms",
            f"{last['repeated_share']:.2%}",
            f"{last['queue_bytes']:,} B",
            "application" if last["is_app_limited"] else "link",
        )
    return table


def _decision_table(one: dict[str, Any]) -> Table:
    table = Table(title=f"streams to {one['peer']}: last decisions", title_justify="left", box=None)
    for name in ("age", "streams", "goodput", "repeated", "RTT ratio"):
        table.add_column(name, justify="right")
    for made in one["decisions"][-_DECISIONS_SHOWN:]:
        table.add_row(
            f"{one['now_s'] - made['at_s']:.0f} s",
            f"{made['before']} to {made['after']}",
            f"{made['goodput_bytes_per_s'] * 8e-6:.1f} Mbit/s",
            f"{made['repeated_share']:.2%}",
            f"{made['rtt_ratio']:.2f}",
        )
    return table
