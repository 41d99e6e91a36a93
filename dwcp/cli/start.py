"""`dwcp start`: run one region's node."""

import asyncio
import cProfile
import os
import signal
import sys
import time
from pathlib import Path
from typing import Any

import click

from dwcp.cli.output import emit_json, json_option, protect_inputs
from schemas.errors import DwcpError
from schemas.safe_text import safe_text


@click.command(
    epilog="""\b
Examples:
  dwcp start --config eu-west.yaml
  dwcp start --config eu-west.yaml --bootstrap kafka.eu:9092
  dwcp start --config eu-west.yaml --workers 4
"""
)
@click.option(
    "--config",
    "config_path",
    type=click.Path(path_type=Path, dir_okay=False),
    required=True,
    help="The region's YAML file; `dwcp config --help` shows how to make and check one.",
)
@click.option("--bootstrap", help="Use this Kafka instead of one of our own.")
@click.option(
    "--profile",
    type=click.Path(path_type=Path, dir_okay=False),
    help="At the end write where the time went (cProfile); slows the node by half.",
)
@click.option(
    "--workers",
    type=click.IntRange(1, 64),
    default=1,
    help="Run and supervise this many nodes, on consecutive link and web ports; one uses one core.",
)
@click.option("--worker-index", type=click.IntRange(0), hidden=True)
@click.option("--log-json", is_flag=True, help="Log JSON lines.")
@json_option
def start(  # noqa: PLR0913 - one for each option
    config_path: Path,
    bootstrap: str | None,
    profile: Path | None,
    *,
    workers: int,
    worker_index: int | None,
    log_json: bool,
    as_json: bool,
) -> None:
    """Run one region's node until SIGTERM or SIGINT."""
    protect_inputs("--profile", profile, config_path)
    start_logs(log_json=log_json, as_json=as_json)
    import structlog  # noqa: PLC0415 - `dwcp --help` stays fast

    from dwcp.config.loading import examine  # noqa: PLC0415
    from dwcp.config.region import RegionConfig  # noqa: PLC0415
    from dwcp.node.workers import check_workers, worker_config  # noqa: PLC0415
    from transport.aio.loop import run  # noqa: PLC0415

    report = examine(RegionConfig, config_path, bootstrap)
    config = worker_config(report.accepted(), worker_index or 0)
    if worker_index is not None:
        name_worker_in_logs(worker_index, config.node_name)
    if workers > 1:
        if profile is not None:
            raise click.UsageError("--profile measures one node: leave out --workers")
        check_workers(config, workers)
        # Explicit, because workers inherit the environment variables that set these options.
        arguments = ["start", f"--config={config_path}", f"--bootstrap={config.kafka.bootstrap}"]
        run_workers(config, workers, arguments, log_json=log_json, as_json=as_json)
        return
    for text in report.warnings:
        structlog.get_logger(__name__).warning("config.warning", text=text)
    profiler = cProfile.Profile(time.thread_time)  # CPU of the main thread, not waiting
    if profile is not None:
        profiler.enable()
    status = run(_node_until_signal(config))
    if profile is not None:
        profiler.disable()
        profiler.dump_stats(profile)
    if as_json:
        emit_json(status)


async def _node_until_signal(config: Any) -> dict[str, Any]:
    from dwcp.node.region_node import RegionNode  # noqa: PLC0415

    stop = stop_on_signal()
    node = RegionNode(config)
    try:
        await node.run(stop)
    except DwcpError as error:
        if (text := safe_text(error)) != str(error):
            error.args = (text,)  # it becomes the last line of the node's log
        raise
    return node.status()


def run_workers(
    config: Any, count: int, arguments: list[str], *, log_json: bool, as_json: bool
) -> None:
    """Supervise `count` processes of `dwcp ARGUMENTS` until SIGTERM or SIGINT."""
    from dwcp.node.workers import Worker, supervise, worker_config  # noqa: PLC0415
    from transport.aio.loop import run  # noqa: PLC0415

    command = [sys.executable, "-P", "-m", "dwcp", *arguments, "--workers=1"]
    command += ["--log-json"] if log_json else []
    workers = [
        Worker(worker_config(config, index).node_name, [*command, f"--worker-index={index}"])
        for index in range(count)
    ]

    async def until_signal() -> None:
        await supervise(workers, stop_on_signal())

    run(until_signal())
    for worker in workers:
        if worker.fatal_exit_code is not None:
            raise click.ClickException(
                f"worker {worker.node} keeps exiting with code {worker.fatal_exit_code}, "
                "so all workers were stopped; its error is in the log above"
            )
    if as_json:
        emit_json({"workers": [{"node": w.node, "restarts": w.restarts} for w in workers]})


def name_worker_in_logs(index: int, node: str) -> None:
    """Mark this process's log lines, since all workers write to one stream."""
    import structlog  # noqa: PLC0415 - `dwcp --help` stays fast

    from dwcp.node.logs import name_in_logs  # noqa: PLC0415

    name_in_logs(worker=index)
    structlog.get_logger(__name__).info("worker.started", node=node, pid=os.getpid())


def start_logs(*, log_json: bool, as_json: bool) -> None:
    """Set up a node's log, and exit if memory runs out from now on, even during imports."""
    from dwcp.node.logs import configure_logs, hiding_background_errors  # noqa: PLC0415
    from dwcp.node.out_of_memory import guard_process  # noqa: PLC0415

    configure_logs(as_json=log_json)
    context = click.get_current_context()
    context.with_resource(hiding_background_errors())
    context.with_resource(guard_process(log_json=log_json, as_json=as_json))


def stop_on_signal() -> asyncio.Event:
    """Return an event that SIGTERM and SIGINT set."""
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    return stop
