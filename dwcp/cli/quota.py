"""`dwcp quota`: how much a client of a region's Kafka may write and read."""

import asyncio
from typing import Any

import click
from rich.table import Table

from dwcp.cli.kafka_option import kafka_options
from dwcp.cli.output import console, emit_json, json_option
from schemas.errors import ConfigError

_POLLS_MAX = 50
_POLL_S = 0.1
_MIB = 1 << 20
_RATE_MIB_MAX = 1 << 43  # Kafka stores bytes a second in 64 bits


@click.group(
    epilog="""\b
Examples:
  dwcp quota set --client billing --produce-mib 5 --consume-mib 20
  dwcp quota set --produce-mib 10          # the default for all clients
  dwcp quota list
"""
)
def quota() -> None:
    """Set and list Kafka's produce and fetch quotas.

    Each broker enforces them by throttling clients. For priorities between regions, see `dwcp
    mirror add --help`.
    """


@quota.command(name="set")
@click.option(
    "--client", "client_id", help="A client.id. Without this or --user, sets the default quota."
)
@click.option("--user", help="An authenticated Kafka user, instead of --client.")
@click.option("--produce-mib", type=click.FloatRange(min=0), help="MiB/s per broker; 0: no limit.")
@click.option("--consume-mib", type=click.FloatRange(min=0), help="MiB/s per broker; 0: no limit.")
@json_option
@kafka_options
def set_quota(
    client_id: str | None,
    user: str | None,
    produce_mib: float | None,
    consume_mib: float | None,
    client: dict[str, Any],
    *,
    as_json: bool,
) -> None:
    """Set a quota; omitted limits stay unchanged."""
    from connectors.kafka.admin.quotas import CONSUME, PRODUCE  # noqa: PLC0415 - `dwcp --help` stays fast

    if client_id and user:
        raise ConfigError("--user", user, "give either --client or --user")
    if user == "" and not client_id:  # as from an unset shell variable
        raise ConfigError("--user", user, "name a user, or leave it out to limit all clients")
    given = ((PRODUCE, "--produce-mib", produce_mib), (CONSUME, "--consume-mib", consume_mib))
    rates = {name: _whole_bytes(flag, mib) for name, flag, mib in given if mib is not None}
    if not rates:
        raise ConfigError("--produce-mib", None, "set it, or --consume-mib")
    kind = "user" if user else "client-id"
    rows = asyncio.run(_quotas(client, (kind, user or client_id, rates)))
    _show(rows, as_json=as_json)


@quota.command(name="list")
@json_option
@kafka_options
def list_quotas(client: dict[str, Any], *, as_json: bool) -> None:
    """List all quotas."""
    _show(asyncio.run(_quotas(client)), as_json=as_json)


def _whole_bytes(flag: str, mib: float) -> float | None:
    """Return a rate as Kafka takes it, or None for no limit."""
    if not mib <= _RATE_MIB_MAX:  # also NaN
        raise ConfigError(flag, mib, f"give up to {_RATE_MIB_MAX:,}, or 0 for no limit")
    return max(1, round(mib * _MIB)) if mib else None


async def _quotas(
    client: dict[str, Any], change: tuple[str, str | None, dict[str, float | None]] | None = None
) -> list[dict[str, Any]]:
    from connectors.kafka.log import KafkaLog  # noqa: PLC0415 - `dwcp --help` stays fast

    async with KafkaLog(client) as log:
        if change is not None:
            await log.set_quota(*change)
            for _ in range(_POLLS_MAX):  # brokers hear of it after the controller
                if _has_rates(rows := await log.quotas(), *change):
                    return rows
                await asyncio.sleep(_POLL_S)
        return await log.quotas()


def _has_rates(
    rows: list[dict[str, Any]], kind: str, name: str | None, rates: dict[str, float | None]
) -> bool:
    row = next((row for row in rows if (row["kind"], row["name"]) == (kind, name)), {})
    return all(row.get(quota_name) == rate for quota_name, rate in rates.items())


def _show(rows: list[dict[str, Any]], *, as_json: bool) -> None:
    if as_json:
        emit_json({"quotas": rows})
        return
    table = Table(box=None)
    for name in ("client", "produce MiB/s", "fetch MiB/s"):
        table.add_column(name)
    for row in rows:
        rates = [row.get(name) for name in ("producer_byte_rate", "consumer_byte_rate")]
        shown = ["no limit" if rate is None else f"{round(rate / _MIB, 6):g}" for rate in rates]
        table.add_row(f"{row['kind']} {row['name'] or '(all others)'}", *shown)
    console.print(table)
