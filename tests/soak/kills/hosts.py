"""Command: `python -m tests.soak.kills.hosts`, as `make kills-hosts` calls it."""

import asyncio
import functools
import logging
import sys
import tempfile
from dataclasses import asdict
from pathlib import Path

import click

from dwcp.cli.output import console, emit_json, json_option
from tests.harness.host_clients import LEASE_S
from tests.harness.hosts import Plan, run
from tests.soak.kills.outages import table


@click.command()
@click.option("--hosts", type=click.IntRange(2), help="[default: 1000; for the table 20]")
@click.option("--kill", is_flag=True, help="End the servers with SIGKILL instead of SIGTERM.")
@click.option("--table", "is_table", is_flag=True, help="Measure the waits at each kind of loss.")
@click.option(
    "--row", "rows", type=click.Choice(table.ROWS), multiple=True, help="Only these of the table."
)
@click.option("--entities", type=click.IntRange(0), default=0, help="Table: load so many first.")
@click.option("--hold-s", type=click.IntRange(1, 240), help="Table: the least length of a fault.")
@click.option(
    "--lease-s", type=click.IntRange(3, 300), help=f"Table: each host's lease. [default: {LEASE_S}]"
)
@click.option("--folder", type=click.Path(path_type=Path), help="Keep all files here.")
@json_option
def main(*, hosts, kill, is_table, rows, entities, hold_s, lease_s, folder, as_json):  # noqa: PLR0913
    """Restart two nodes and three brokers in turn, under a fleet behind nginx.

    With --table or --row, measure instead how long clients wait when one machine is lost.

    The victim is the node that leads the keys, or the broker that coordinates the nodes' group.
    Clients call every 2 to 4 s, and at the moment of the signal. The rival, librdkafka, commits
    transactions with a socket timeout of 3 s. The exit code is 1 after a lost or duplicated write,
    a wrong expiry, a lease that one machine has cost, or a wait above the printed bound.
    """
    logging.getLogger("aiokafka").setLevel(
        logging.CRITICAL
    )  # it logs each look at a stopped broker
    if is_table or rows:
        if kill:
            raise click.UsageError("--kill is not for the table: give --row node-kill")
        plan = table.Plan(rows or table.ROWS, hosts or 20, lease_s or LEASE_S, entities, hold_s)
        play, say = table.run, functools.partial(click.echo, err=as_json)
    elif entities or hold_s or lease_s:
        raise click.UsageError("--entities, --hold-s and --lease-s need --table or --row")
    else:
        plan = Plan(hosts or 1_000, calm_s=15, has_three_brokers=True, kills=kill)
        play, say = run, console.log
    with tempfile.TemporaryDirectory(prefix="dwcp-hosts-") as scratch:
        report = asyncio.run(play((folder or Path(scratch)).resolve(), plan, say))
    for name, value in asdict(report).items():
        if name != "rows":  # each was printed when it ended
            console.print(f"{name}: {value}", markup=False)
    if as_json:
        emit_json(asdict(report))
    sys.exit(0 if report.has_passed else 1)


if __name__ == "__main__":
    main()
