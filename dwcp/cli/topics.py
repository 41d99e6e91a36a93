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
    """Recover from truncated or recreated internal topics: see docs/log-trouble.md."""


@topics.command()
@click.option("--region", required=True, help="The region whose Kafka this is.")
@click.option("--partition", type=click.IntRange(min=0), required=True, help="In trouble.")
@click.option("--origin", help="Another region whose log goes on elsewhere.")
@click.option("--offset", type=click.IntRange(min=0), help="Next offset to want of its log.")
@click.option("--no-peers", is_flag=True, help="No peer holds our changes: skip any that are gone.")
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
    """Go on with a partition's topics as they are: what is gone from them stays gone.

    Whoever holds the partition is shut out for a moment, and takes it again.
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
