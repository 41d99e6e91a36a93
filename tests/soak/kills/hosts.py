"""Command: `python -m tests.soak.kills.hosts`, as `make kills-hosts` calls it."""

import asyncio
import logging
import sys
import tempfile
from dataclasses import asdict
from pathlib import Path

import click

from dwcp.cli.output import console, emit_json, json_option
from tests.harness.hosts import Plan, run


@click.command()
@click.option("--hosts", type=click.IntRange(2), default=1_000, show_default=True)
@click.option("--kill", is_flag=True, help="End the servers with SIGKILL instead of SIGTERM.")
@click.option("--folder", type=click.Path(path_type=Path), help="Keep all files here.")
@json_option
def main(*, hosts, kill, folder, as_json):
    """Restart two nodes and three brokers in turn, under a fleet behind nginx."""
    logging.getLogger("aiokafka").setLevel(
        logging.CRITICAL
    )  # it logs each look at a stopped broker
    plan = Plan(hosts, calm_s=15, has_three_brokers=True, kills=kill)
    with tempfile.TemporaryDirectory(prefix="dwcp-hosts-") as scratch:
        report = asyncio.run(run((folder or Path(scratch)).resolve(), plan, console.log))
    for name, value in asdict(report).items():
        console.print(f"{name}: {value}", markup=False)
    if as_json:
        emit_json(asdict(report))
    sys.exit(0 if report.has_passed else 1)


if __name__ == "__main__":
    main()
