"""How the demo looks on a terminal: values in, `rich` renderables out, nothing printed here.

Texts from outside (region names, inputs, differences) are never read as markup.
"""

from collections.abc import Iterable, Iterator, Mapping

from rich import box
from rich.console import Group, RenderableType
from rich.padding import Padding
from rich.progress_bar import ProgressBar
from rich.table import Table
from rich.text import Text

from dwcp.demo.result import DemoResult, DemoSnapshot, LinkResult, RegionSnapshot
from schemas.wording import duration, shown_names

_STATE_STYLES = {"up": "green", "cut": "bold yellow", "down": "bold red"}
_UNITS = ("B", "kB", "MB", "GB", "TB")
_KILO = 1000
_ORIGIN_COUNT_MAX = 4  # of those a region is behind on; more would wrap


def human_bytes(count: float) -> str:
    """Write a count of bytes in at most eight characters, decimal units: `12.3 MB`."""
    units = iter(_UNITS)
    unit = next(units)
    while round(count) >= _KILO and (larger := next(units, None)):
        count, unit = count / _KILO, larger
    has_tenths = unit != "B" and round(count, 1) < 100  # noqa: PLR2004 - three digits suffice
    return f"{count:,.1f} {unit}" if has_tenths else f"{count:,.0f} {unit}"


def human_ratio(ratio: float) -> str:
    """Write raw bytes per byte on the wire: `18.2x`; a dash when nothing was sent."""
    return f"{ratio:,.1f}x" if ratio else "-"


def render_live(snapshot: DemoSnapshot) -> RenderableType:
    """Draw the demo while it runs: progress, regions, links."""
    return Group(
        _progress(snapshot),
        Text(),
        _region_table(snapshot),
        Text(),
        _link_table(snapshot.links),
    )


def render_result(result: DemoResult) -> RenderableType:
    """Draw the outcome: links, figures, stages, the verdict, and what differs."""
    return Group(
        _link_table(result.links),
        Text(),
        _summary(result),
        Text(),
        _grid(_stages(result)),
        Text(),
        *_verdict(result),
        *_mirror_verdict(result),
        *(
            Padding(Text(f"{stage} FAILED: {cause}", style="bold red"), (0, 1))
            for stage, cause in result.failures.items()
        ),
    )


def _progress(snapshot: DemoSnapshot) -> RenderableType:
    total = snapshot.total
    count = f"{snapshot.produced:,}" + (f" of {total:,}" if total else "") + " changes"
    grid = Table.grid(padding=(0, 2), expand=True)
    grid.add_column(no_wrap=True)
    grid.add_column(ratio=1)
    grid.add_column(justify="right", no_wrap=True)
    bar = ProgressBar(
        total=float(total) if total else None,
        completed=snapshot.produced,
        pulse=not total,
        animation_time=snapshot.elapsed_s,  # from the snapshot, so that the same one looks the same
    )
    elapsed = Text(f"{count}, {duration(snapshot.elapsed_s)}")
    grid.add_row(Text(snapshot.phase, style="bold cyan"), bar, elapsed)
    return grid


def _region_table(snapshot: DemoSnapshot) -> Table:
    table = _table("region", "state", numbers=("applied", "entities", "changes/s"))
    table.add_column("behind on", overflow="fold")
    for region in snapshot.regions:
        table.add_row(
            Text(region.name, style="bold"),
            Text(region.state, style=_STATE_STYLES[region.state]),
            f"{region.applied:,}",
            f"{region.entities:,}",
            f"{region.changes_per_s:,.0f}",
            _lag(region),
        )
    return table


def _lag(region: RegionSnapshot) -> Text:
    if region.state == "down":
        return Text("unknown", style="dim")
    lags = region.lag.items()
    behind = sorted(((count, origin) for origin, count in lags if count), reverse=True)
    if not behind:
        return Text("nothing", style="dim")
    named = [f"{origin}:{count:,}" for count, origin in behind]
    return Text(shown_names(named, _ORIGIN_COUNT_MAX), style="yellow")


def _link_table(links: Iterable[LinkResult]) -> Table:
    table = _table("from", "to", numbers=("raw", "in Kafka", "encoded", "on the wire", "ratio"))
    links = tuple(links)
    for link in links:
        table.add_row(Text(link.origin), Text(link.target), *_sizes(link))
    if len(links) > 1:
        table.add_section()
        table.add_row("all", "", *_sizes(_total(links)), style="bold")
    return table


def _total(links: tuple[LinkResult, ...]) -> LinkResult:
    sizes = ("raw_bytes", "encoded_bytes", "wire_bytes", "kafka_bytes")
    return LinkResult("", "", *(sum(getattr(link, size) for link in links) for size in sizes))


def _sizes(link: LinkResult) -> tuple[str, ...]:
    sizes = (link.raw_bytes, link.kafka_bytes, link.encoded_bytes, link.wire_bytes)
    return (*map(human_bytes, sizes), human_ratio(link.ratio))


def _summary(result: DemoResult) -> RenderableType:
    rows = {
        "input": result.input_name,
        "changes": f"{result.events:,}, which leave {result.entities:,} entities",
        "lost, duplicate": f"{result.lost:,} and {result.duplicates:,}",
        "rate": (
            f"{result.events_per_s:,.0f} changes/s overall, {result.sustained_events_per_s:,.0f} "
            "sustained"
        ),
        "visible elsewhere": (
            f"p50 {duration(result.visible_ms_p50 / 1000)}, p99 "
            f"{duration(result.visible_ms_p99 / 1000)}"
        ),
        "all equal": f"{duration(result.converge_s)} after the last write or healing",
        "run": f"{duration(result.seconds)}, {result.memory_mib:,.0f} MiB of memory at most",
        "broker": result.broker,
    }
    if not result.converged:
        del rows["all equal"]
    if result.cut_s:
        healed_s = result.heal_to_equal_s
        then = "never caught up" if healed_s is None else f"caught up in {duration(healed_s)}"
        rows["one region cut off"] = f"for {duration(result.cut_s)}, {then} after healing"
    styles = {"lost, duplicate": "bold red"} if result.lost or result.duplicates else {}
    return _grid((name, Text(value, style=styles.get(name, ""))) for name, value in rows.items())


def _stages(result: DemoResult) -> Iterator[tuple[str, Text]]:
    total = _total(result.links)
    raw, _, encoded, wire, _ = _sizes(total)
    yield "produce", Text(f"{result.events:,} changes stored in Kafka as Avro")
    yield "encode", Text(f"{raw} of JSON for other regions became {encoded}")
    yield "transport", Text(f"{wire} over {len(result.links)} links, control traffic included")
    if counts := [f"{name} {count:,}" for name, count in result.agent_records.items() if count]:
        yield "Faust agents", Text(f"records: {', '.join(counts)}")
    if gossip := result.gossip:
        route = " > ".join(gossip.path) or "no route"
        yield "gossip", Text(route + (", with their direct link cut" if gossip.was_cut else ""))
        claim = f"each region added 1 to a counter: {len(gossip.has_sum)}"
        yield "CRDT merge", _checked(claim, gossip.has_sum)
    if table := result.table:
        claim = f"{table.rows:,} rows written in {' and '.join(table.writers)}: the later ones"
        yield "shared table", _checked(claim, table.is_equal)
    if log := result.log:
        claim = f"{log.entries:,} entries of {log.origin}: equal"
        yield "consensus log", _checked(claim, log.is_equal)
    if forecast := result.forecast:
        link = f"a link limited to {forecast.link_mbit_s:g} Mbit/s"
        if forecast.predicted_mbit_s is None:
            yield "forecast", Text(f"none: {link} was never full", style="yellow")
        elif forecast.lacked_cpu:
            bound = f"at least {forecast.predicted_mbit_s:.3g} Mbit/s"
            yield "forecast", Text(f"{bound} for {link}: short of CPU", style="yellow")
        else:
            rate = f"{forecast.predicted_mbit_s:.3g} Mbit/s"
            yield "forecast", Text(f"{rate} for {link}, from {forecast.samples} samples")


def _checked(claim: str, holds_in: Mapping[str, bool]) -> Text:
    if failed := [region for region, holds in holds_in.items() if not holds]:
        return Text(f"{claim} expected, but NOT in {', '.join(failed)}", style="bold red")
    return Text(f"{claim} in all regions")


def _grid(rows: Iterable[tuple[str, Text]]) -> RenderableType:
    grid = Table.grid(padding=(0, 2))
    grid.add_column(style="cyan", no_wrap=True)
    grid.add_column(overflow="fold")
    for row in rows:
        grid.add_row(*row)
    return Padding(grid, (0, 1))


def _verdict(result: DemoResult) -> list[RenderableType]:
    if result.converged:
        return [Padding(Text("all regions hold the same state", style="bold green"), (0, 1))]
    lines = [Text("NOT CONVERGED", style="bold white on red")]
    lines += [Text(f"- {difference}", overflow="fold") for difference in result.differences]
    return [Padding(line, (0, 1)) for line in lines]


def _mirror_verdict(result: DemoResult) -> list[RenderableType]:
    mirror = result.mirror
    if mirror is None:
        return []
    route = f"{mirror.topic} mirrored from {mirror.source} to {mirror.target}"
    if mirror.differences:
        text = f"{route}: {mirror.differences:,} of {mirror.records:,} records DIFFER"
    else:
        text = f"{route}: all {mirror.records:,} records equal the source"
    return [Padding(Text(text, style="bold red" if mirror.differences else "bold green"), (0, 1))]


def _table(*texts: str, numbers: Iterable[str]) -> Table:
    table = Table(box=box.SIMPLE_HEAD, pad_edge=True, header_style="cyan", show_edge=False)
    for name in texts:
        table.add_column(name, overflow="fold")
    for name in numbers:
        table.add_column(name, justify="right", no_wrap=True)
    return table
