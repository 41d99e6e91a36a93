"""`dwcp topics`: what a human decides about topics that are not what they were."""

import asyncio
from typing import Any

import click

from dwcp.cli.kafka_option import kafka_options
from dwcp.cli.output import console, emit_json, json_option


@click.group(
    epilog="""\b
Examples:
  dwcp topics accept --region eu-west --partition 3 --bootstrap kafka.eu:9092
  dwcp topics accept --region eu-west --partition 3 --origin us-east --offset 0
"""
)
def topics() -> None:
    """Recover from truncated or recreated internal topics: see docs/state/log-trouble.md."""


@topics.command()
@click.option("--region", required=True, help="Region of this Kafka cluster.")
@click.option(
    "--partition", type=click.IntRange(min=0), required=True, help="The stopped partition."
)
@click.option("--origin", help="Another region whose topic was truncated or recreated.")
@click.option("--offset", type=click.IntRange(min=0), help="Next offset to read from --origin.")
@click.option(
    "--no-peers", is_flag=True, help="Skip expired changes; safe only if no peer holds them."
)
@json_option
@kafka_options
def accept(  # noqa: PLR0913 - one for each option
    region: str,
    partition: int,
    origin: str | None,
    offset: int | None,
    client: dict[str, Any],
    *,
    no_peers: bool,
    as_json: bool,
) -> None:
    """Accept a stopped partition's topics as they are, and resume it.

    Lost records stay lost. The partition's owner is fenced briefly, then reloads it.
    """
    if (origin is None) != (offset is None):
        raise click.UsageError("give --origin and --offset together")
    skip = {} if origin is None or offset is None else {origin: offset}
    found = asyncio.run(_accept(client, region, partition, skip, has_peers=not no_peers))
    if as_json:
        emit_json(found)
        return
    for name in ("before", "after"):
        console.print(f"{name}: {found[name]}")


async def _accept(
    client: dict[str, Any], region: str, partition: int, skip: dict[str, int], *, has_peers: bool
) -> dict[str, Any]:
    from connectors.kafka.log import KafkaLog  # noqa: PLC0415 - `dwcp --help` stays fast
    from streams.state.io import offset_reset  # noqa: PLC0415

    async with KafkaLog(client) as log:
        return await offset_reset.accept(log, region, partition, skip, has_peers=has_peers)
