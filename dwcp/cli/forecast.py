"""`dwcp forecast`: how good forecasts of links are."""

import time
from pathlib import Path
from typing import Any, Final

import click
from rich.progress import track
from rich.table import Table

from dwcp.cli.forecast_train import train
from dwcp.cli.output import console, emit_json, json_option, progress_console, protect_inputs
from schemas.errors import ConfigError

_PLOTTED_S: Final = 30


@click.group(
    epilog="""\b
Examples:
  dwcp forecast backtest --input traces.csv.gz
  dwcp forecast backtest --input traces.csv.gz --link a__b --plot forecast.svg
  dwcp forecast train --input traces.csv.gz --output lstm.onnx
"""
)
def forecast() -> None:
    """Test and train forecasts on recorded links."""


forecast.add_command(train)


@forecast.command(
    epilog="""\b
A         1 - mean error / mean throughput; the target is 70 %
B         1 - mean of error / throughput of the same moment
within    share of forecasts at most 30 % off
coverage  share of outcomes inside the interval; the target is 80 %

\b
Examples:
  dwcp forecast backtest --input traces.csv.gz --json
  iperf3 --client HOST --time 600 --omit 3 --json > link.json
  dwcp forecast backtest --input link.json
"""
)
@click.option(
    "--input",
    "path",
    type=click.Path(path_type=Path),
    required=True,
    help="Output of `iperf3 --json`, or CSV with t_s, bw_mbps and optionally trace_id; .gz too.",
)
@click.option("--link", "name", help="Only this link.")
@click.option(
    "--plot",
    type=click.Path(path_type=Path),
    help="Plot the longest link's throughput and 30 s forecast to this SVG file.",
)
@click.option(
    "--model",
    type=click.Path(path_type=Path),
    help="Also score this LSTM, written by `dwcp forecast train`.",
)
@json_option
def backtest(
    path: Path, name: str | None, plot: Path | None, model: Path | None, *, as_json: bool
) -> None:
    """Forecast each sample of recorded links before learning from it, and score the forecasts."""
    from dwcp.inputs.traces import read_observations  # noqa: PLC0415 - `dwcp --help` stays fast
    from streams.forecast import backtest as engine  # noqa: PLC0415
    from streams.forecast.models import load_lstm, load_river  # noqa: PLC0415

    protect_inputs("--plot", plot, path, model)
    lstm = [] if model is None else [load_lstm(model, "--model")]
    links = read_observations(path)
    if name is not None:
        if name not in links:
            known = ", ".join(list(links)[:5])
            raise ConfigError("--link", name, f"the file has {len(links)} links: {known} ...")
        links = {name: links[name]}
    rows: list[engine.Row] = []
    for link in track(links, "links", console=progress_console, transient=True):
        rows += engine.backtest(link, links[link], time.thread_time_ns, [load_river(), *lstm])
    if not rows:
        least = engine.UNSCORED_SAMPLES
        raise ConfigError(
            "--input", str(path), f"no link has enough samples beyond the first {least}"
        )
    summary = engine.summary(rows)
    for target, title in (("window", "mean of the horizon"), ("instant", "single last sample")):
        console.print(_table(title, [row for row in summary if row["target"] == target]))
    if plot is not None:
        _draw(links, plot)
    if as_json:
        emit_json({"rows": [row.to_json() for row in rows], "summary": summary})


def _draw(links: dict[str, Any], file: Path) -> None:
    from dwcp.plots.forecast import draw_forecasts  # noqa: PLC0415
    from streams.forecast.backtest import replay  # noqa: PLC0415
    from streams.forecast.forecaster import LinkForecaster  # noqa: PLC0415
    from streams.forecast.models import load_river  # noqa: PLC0415

    forecaster = LinkForecaster()
    forecaster.add_expert(load_river()())
    link = max(links, key=lambda name: len(links[name]))
    known, _ = replay(forecaster, links[link])
    title = f"{link}: mean of the next {_PLOTTED_S} s"
    try:
        file.write_text(draw_forecasts(known[_PLOTTED_S], title))
    except OSError as error:
        raise ConfigError("--plot", str(file), f"give a file to write ({error})") from error
    console.print(f"{title}: {file}")


def _table(title: str, rows: list[dict[str, Any]]) -> Table:
    table = Table(title=f"{title}; means over links", title_justify="left", box=None)
    columns = ("horizon", "model", "A", "B", "within 30 %", "coverage", "width", "links A >= 70 %")
    for column in (*columns, "µs/sample"):
        table.add_column(column, justify="left" if column == "model" else "right")
    for row in rows:
        table.add_row(
            f"{row['horizon_s']} s",
            row["model"],
            *(f"{row[key]:.2f}" for key in ("a", "b", "within_30", "coverage", "width")),
            f"{row['links_a_70']:.0%} of {row['links']}",
            f"{row['us_per_sample']:.0f}",
            style="bold" if row["model"] == "river" else "",
        )
    return table
