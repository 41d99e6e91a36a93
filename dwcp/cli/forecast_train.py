"""`dwcp forecast train`: train the LSTM on recorded links or on a region's own history."""

import asyncio
import functools
import os
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import click
from rich.progress import track

from dwcp.cli.kafka_option import kafka_options
from dwcp.cli.output import console, emit_json, json_option, progress_console, protect_inputs
from schemas.errors import ConfigError

# ruff: noqa: PLC0415 - `dwcp --help` stays fast

EXAMPLES_MIN: Final = 100
_TRAINING_SHARE: Final = 0.8  # of each link; the rest scores the model
_SCORED_HORIZON_S: Final = 30
_KAFKA_OPTIONS: Final = ("region", "url", "bootstrap", "config_path")

Links = Mapping[str, Sequence[tuple[float, ...]]]


@click.command(
    epilog="""\b
Examples:
  dwcp forecast train --input traces.csv.gz --output lstm.onnx
  dwcp forecast train --url http://127.0.0.1:6066 --output lstm.onnx
"""
)
@click.option(
    "--input",
    "path",
    type=click.Path(path_type=Path),
    help="Recorded links, as `backtest` takes them. Default: the region's topic dwcp.links.",
)
@click.option(
    "--output",
    type=click.Path(path_type=Path, dir_okay=False),
    required=True,
    help="ONNX file to write.",
)
@click.option(
    "--epochs",
    type=click.IntRange(1, 1_000),
    default=1,
    show_default=True,
    help="Passes over the data. More than a few overfit.",
)
@click.option("--seed", type=click.IntRange(0), default=1, show_default=True, help="Random seed.")
@functools.partial(kafka_options, unless="path")
@json_option
def train(
    path: Path | None,
    output: Path,
    epochs: int,
    seed: int,
    *,
    client: dict[str, Any],
    as_json: bool,
) -> None:
    """Train the LSTM for `forecast.model: lstm`. Needs the extra `train`.

    It learns from the first four fifths of each link and is scored on the rest.
    """
    from streams.forecast.models import missing_extra

    if not output.parent.is_dir() or not os.access(output.parent, os.W_OK):
        raise ConfigError("--output", str(output), "give a file in a writable folder")
    protect_inputs("--output", output, path, click.get_current_context().params.get("config_path"))
    try:
        from streams.forecast.examples import make_examples
        from streams.forecast.network import Training
    except ImportError as error:
        raise ConfigError("command", "forecast train", missing_extra("train", error)) from error
    links = _read_links(path, client)
    taught = [samples[: _split(samples)] for samples in links.values() if samples]
    progress = track(taught, "preparing", console=progress_console, transient=True)
    examples = make_examples(progress) if taught else None
    count = len(examples.windows) if examples else 0
    if examples is None or count < EXAMPLES_MIN:
        source = ("--input", str(path)) if path else ("topic", "dwcp.links")
        remedy = "record at least three minutes of a saturated link, one sample a second"
        raise ConfigError(*source, f"{count} training examples, {EXAMPLES_MIN} needed; {remedy}")
    training = Training(examples, seed)
    batches = training.batches(epochs)
    for batch in track(batches, "training", console=progress_console, transient=True):
        training.step(batch)
    _write(output, training.to_onnx())
    accuracy = _held_out_accuracy(links, output)
    if as_json:
        summary = {"model": str(output), "links": len(taught), "examples": count, "epochs": epochs}
        emit_json(summary | {"accuracy": accuracy})
        return
    scores = ", ".join(f"{model} {score:.3f}" for model, score in accuracy.items())
    console.print(
        f"Wrote {output}, trained on {count:,} examples.\n"
        f"Accuracy at {_SCORED_HORIZON_S} s on held-out samples: {scores or 'too few to tell'}\n"
        f"To use it, set forecast.model: lstm and forecast.model_path: {output.resolve()}"
    )


def _split(samples: Sequence[object]) -> int:
    return round(_TRAINING_SHARE * len(samples))


def _read_links(path: Path | None, client: dict[str, Any]) -> Links:
    from dwcp.inputs.traces import read_observations

    if path is None:
        with progress_console.status("reading dwcp.links"):
            return asyncio.run(_read_history(client))
    if any(click.get_current_context().params.get(name) for name in _KAFKA_OPTIONS):
        raise click.UsageError("give either --input or a region's Kafka, not both")
    return read_observations(path)


async def _read_history(client: dict[str, Any]) -> Links:
    from connectors.kafka.log import KafkaLog
    from streams.forecast.agent import read_history

    async with KafkaLog(client) as log:
        return await read_history(log)


def _write(output: Path, content: bytes) -> None:
    """Replace the file in one step, so that a starting node never reads half a model."""
    unfinished = output.with_name(f".{output.name}.{os.getpid()}")
    try:
        unfinished.write_bytes(content)
        unfinished.replace(output)
    except OSError as error:
        unfinished.unlink(missing_ok=True)
        raise ConfigError("--output", str(output), f"give a writable file ({error})") from error


def _held_out_accuracy(links: Links, model: Path) -> dict[str, float]:
    from streams.forecast.backtest import UNSCORED_SAMPLES, Row, backtest, summary
    from streams.forecast.models import load_lstm, load_river

    experts = [load_river(), load_lstm(model, "--output")]
    rows: list[Row] = []
    for link, samples in track(links.items(), "scoring", console=progress_console, transient=True):
        held_out = samples[max(0, _split(samples) - UNSCORED_SAMPLES) :]
        rows += backtest(link, held_out, time.thread_time_ns, experts, ["window"])
    return {
        row["model"]: row["a"] for row in summary(rows) if row["horizon_s"] == _SCORED_HORIZON_S
    }
