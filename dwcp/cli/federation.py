"""`dwcp federation`: regions join and leave while nodes run."""

import asyncio
from typing import Any
from urllib.parse import urlencode

import click
from rich.table import Table

from connectors.urls import named_path
from dwcp.cli.client import access_options, asks_node, node_options, region_url
from dwcp.cli.output import FAILED, console, emit_json, json_option
from dwcp.client import resources
from dwcp.client.http import NodeAccess, get_json, post_json


@click.group(
    epilog="""\b
Examples:
  dwcp federation join sa-east link.sa-east.example:7400 --url http://10.0.0.1:6066
  dwcp federation join factory dials-in
  dwcp federation list
  dwcp federation leave sa-east
  dwcp federation leave --node eu-west-2
  dwcp federation evict sa-east
  dwcp federation sync vm-17 --to us-east --to sa-east
  dwcp federation request cpu 8
  dwcp federation grant 5f2c81aa --region us-east --ttl-s 600
  dwcp federation accounts
"""
)
def federation() -> None:
    """Add and remove regions at run time, and share resources.

    Each region keeps its own list of peers, so run join, leave and evict in every neighbouring
    region.
    """


@federation.command()
@click.argument("region")
@click.argument("addresses", nargs=-1, metavar="[HOST:PORT... | dials-in]")
@click.option(
    "--from-file", is_flag=True, help="Forget stored addresses, and use those in `peers`."
)
@click.option(
    "--tentative",
    "is_tentative",
    is_flag=True,
    help="Let no read or log wait for a new region until it first answers.",
)
@asks_node
def join(  # noqa: PLR0913 - one for each option
    region: str,
    addresses: tuple[str, ...],
    url: str,
    access: NodeAccess,
    *,
    from_file: bool,
    is_tentative: bool,
    as_json: bool,
) -> None:
    """Link with REGION at HOST:PORT, or at its previous addresses.

    It receives this region's state, including changes that have expired from the topics. A distant
    region that has left needs no address: gossip reaches it again. Addresses that you give are
    stored in Kafka, and override `peers` in every node's file.

    For a region behind NAT, give `dials-in`. It then opens the connections of both directions.

    It does not wait for a connection: `dwcp federation list` shows whether the link is up.
    """
    body = {
        "region": region,
        "addresses": list(addresses),
        "from_file": from_file,
        "is_tentative": is_tentative,
    }
    _report(asyncio.run(post_json(url, "/federation/join", body, access)), as_json=as_json)


@federation.command()
@click.argument("region", required=False)
@click.option(
    "--node",
    "nodes",
    multiple=True,
    metavar="NAME",
    help="Instead of REGION: retire this node of the region that is asked. Repeatable.",
)
@asks_node
def leave(
    region: str | None, url: str, access: NodeAccess, *, nodes: tuple[str, ...], as_json: bool
) -> None:
    """Close all links with REGION. Its data stays; it may rejoin.

    With --node, retire a node that is gone. Its restrictions no longer bind its region, and new
    features no longer wait for its upgrade.
    """
    if (region is None) != bool(nodes):
        raise click.UsageError("give either REGION or --node")
    if nodes:
        _retire(nodes, url, access, as_json=as_json)
        return
    found = asyncio.run(post_json(url, "/federation/leave", {"region": region}, access))
    _report(found, as_json=as_json)


def _retire(nodes: tuple[str, ...], url: str, access: NodeAccess, *, as_json: bool) -> None:
    answer = asyncio.run(post_json(url, "/federation/retire", {"nodes": list(nodes)}, access))
    if as_json:
        emit_json(answer)
        return
    for node in nodes:
        if node in answer["retired"]:
            click.echo(f"{node} is retired: it no longer binds {answer['region']}")
        else:
            click.echo(f"nothing changed: no node named {node} binds {answer['region']}")


@federation.command()
@click.argument("region")
@click.option("--yes", "--if-silent", is_flag=True, hidden=True, expose_value=False)
@click.option(
    "--accept-missing", is_flag=True, help="End the warning about missing changes of REGION."
)
@asks_node
def evict(
    region: str, url: str, access: NodeAccess, *, accept_missing: bool, as_json: bool
) -> None:
    """Remove REGION permanently.

    Tombstones are no longer kept for it. It can return only under a new name, with an empty Kafka
    cluster. While the node still hears from it, it must first leave.
    """
    body = {"region": region, "accept_missing": accept_missing}
    found = asyncio.run(post_json(url, "/federation/evict", body, access))
    _report(found, as_json=as_json)


@federation.command(name="list")
@asks_node
def list_(url: str, access: NodeAccess, *, as_json: bool) -> None:
    """Show all other regions, and the links to them."""
    found = asyncio.run(get_json(url, "/federation", access))
    if as_json:
        emit_json(found)
        return
    table = Table("region", "state", "address", "link", box=None)
    for peer in found["peers"]:
        links = peer["links"] or [{"address": ", ".join(peer["addresses"]), "state": "-"}]
        state = f"{peer['state']}, tentative" if peer.get("is_tentative") else peer["state"]
        for link in links:
            table.add_row(peer["region"], state, link["address"], link["state"])
    peers = {peer["region"] for peer in found["peers"]}
    for row in found["regions"]:
        if row["region"] not in peers:
            neighbours = ", ".join(row["neighbours"] or ["unknown"])
            table.add_row(row["region"], row["state"], "-", f"none; its peers: {neighbours}")
    console.print(table)
    if joined := [peer["region"] for peer in found["peers"] if peer.get("stored_addresses")]:
        console.print(f"The addresses that `join` stored override `peers` for {', '.join(joined)}.")
    for one in found["taking_state"]:
        console.print(
            f"partition {one['partition']} is loading state from {one['peer']}: "
            f"{one['buckets_left']} of {one['buckets']} buckets left, {one['bytes']:,} bytes "
            "received"
        )
    for row in found["giving_state"]:
        console.print(
            f"partition {row['partition']} is giving state to {row['peer']}: "
            f"{row['buckets_left']} of {row['buckets']} buckets left, {row['bytes']:,} bytes sent"
        )


@federation.command()
@click.argument("entity")
@click.option("--to", "regions", multiple=True, help="Region; may be repeated. Default: all.")
@click.option(
    "--wait-s",
    type=click.FloatRange(0, 50),
    default=10.0,
    show_default=True,
    help="Timeout in seconds.",
)
@asks_node
def sync(
    entity: str,
    regions: tuple[str, ...],
    wait_s: float,
    url: str,
    access: NodeAccess,
    *,
    as_json: bool,
) -> None:
    """Wait until other regions have the newest write of ENTITY."""
    query = urlencode({"regions": ",".join(regions), "wait_s": wait_s})
    path = named_path("/federation/sync", entity)
    found = asyncio.run(get_json(url, f"{path}?{query}", access))
    _show(found, f"{entity} is in {', '.join(found['regions'])}", as_json=as_json)


@federation.command()
@asks_node
def metrics(url: str, access: NodeAccess, *, as_json: bool) -> None:
    """Show the node's counters and a summary of each region."""
    found = asyncio.run(get_json(url, "/federation/metrics", access))
    lines = [f"{name}: {value}" for name, value in found["counters"].items()]
    for cluster, each in found["clusters"].items():
        lines += [f"{cluster} {name}: {value}" for name, value in each.items()]
    _show(found, "\n".join(lines), as_json=as_json)


@federation.command()
@click.argument("kind")
@click.argument("amount", type=click.IntRange(min=0))
@asks_node
def offer(kind: str, amount: int, url: str, access: NodeAccess, *, as_json: bool) -> None:
    """Offer AMOUNT of KIND to other regions; 0 withdraws the offer."""
    found = asyncio.run(resources.offer(url, access, kind, amount))
    _show(found, f"{found['region']} offers {amount} {kind}", as_json=as_json)


@federation.command()
@click.argument("kind")
@click.argument("amount", type=click.IntRange(min=1))
@asks_node
def request(kind: str, amount: int, url: str, access: NodeAccess, *, as_json: bool) -> None:
    """Ask other regions for AMOUNT of KIND; prints the request's id."""
    found = asyncio.run(resources.request(url, access, kind, amount))
    _show(found, found["id"], as_json=as_json)


@federation.command()
@click.argument("id_", metavar="ID")
@click.option("--region", required=True, help="The lending region.")
@click.option("--ttl-s", type=float, help="Lifetime of the grant in seconds. Default: 3600.")
@node_options(
    click.option(
        "--url", envvar="DWCP_URL", help="Default: the lender's saved node, or that in use."
    ),
    region_flag="--node-region",
)
@access_options
@json_option
def grant(
    id_: str,
    region: str,
    ttl_s: float | None,
    url: str | None,
    access: NodeAccess,
    *,
    as_json: bool,
) -> None:
    """Grant the request ID from a region's offer, or renew the grant.

    Ask a node of that region or of the one that made the request.
    """
    found = asyncio.run(resources.grant(region_url(region, url), access, id_, region, ttl_s))
    _show(found, f"{id_}: granted by {found['granted_by']}", as_json=as_json)
    if found["granted_by"] != region:
        raise SystemExit(FAILED)


@federation.command()
@click.argument("id_", metavar="ID")
@asks_node
def release(id_: str, url: str, access: NodeAccess, *, as_json: bool) -> None:
    """End the grant of the request ID, so that its amount is free again."""
    answer = asyncio.run(post_json(url, "/federation/release", {"id": id_}, access))
    outcome = "released" if answer["released"] else "had no grant to release"
    _show(answer, f"{id_}: {outcome}", as_json=as_json)


@federation.command()
@asks_node
def accounts(url: str, access: NodeAccess, *, as_json: bool) -> None:
    """Show what each region offers, has granted and has free."""
    rows = asyncio.run(resources.accounts(url, access))
    if as_json:
        emit_json({"accounts": rows})
        return
    columns = ("region", "kind", "offered", "granted", "free")
    table = Table(*columns, box=None)
    for row in rows:
        table.add_row(*(str(row[column]) for column in columns))
    console.print(table)


def _show(found: dict[str, Any], text: str, *, as_json: bool) -> None:
    if as_json:
        emit_json(found)
    else:
        console.print(text)


def _report(found: dict[str, Any], *, as_json: bool) -> None:
    is_distant = found["state"] == "linked" and found.get("addresses") == []
    outcome = "rejoined, without a link of its own" if is_distant else found["state"]
    _show(found, f"{found['in']}: {found['region']} {outcome}", as_json=as_json)
