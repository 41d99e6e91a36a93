"""`dwcp certs`: certificates of regions."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from dwcp.cli.output import FAILED, console, emit_json, json_option

if TYPE_CHECKING:
    from dwcp.certs.certificates import Issued

DAYS_MAX: Final = 36_500

dir_option = click.option(
    "--dir",
    "folder",
    type=click.Path(path_type=Path, file_okay=False),
    default=Path("certs"),
    show_default=True,
    help="Directory of the CA.",
)


def days_option(default: int) -> Callable[[Any], Any]:
    """Return the option for how long a certificate is good."""
    return click.option(
        "--days",
        type=click.IntRange(1, DAYS_MAX),
        default=default,
        show_default=True,
        help="Validity in days.",
    )


@click.group(
    epilog="""\b
Examples:
  dwcp certs init --cluster novacron
  dwcp certs issue --region eu-west
  dwcp certs rotate
  dwcp certs show --json
Each node gets ca.pem, its region's .pem and .key; keep ca.key private.
"""
)
def certs() -> None:
    """Issue, renew and show link certificates."""


@certs.command(
    epilog="""\b
Example:
  dwcp certs init --cluster novacron --dir certs
"""
)
@dir_option
@click.option(
    "--cluster",
    default="novacron",
    show_default=True,
    help="Federation name, as in the configuration.",
)
@days_option(3_650)
@json_option
def init(folder: Path, cluster: str, days: int, *, as_json: bool) -> None:
    """Create a certificate authority (CA): ca.pem and ca.key."""
    from dwcp.certs.authority import Authority  # noqa: PLC0415 - `dwcp --help` stays fast

    _tell([Authority(folder).init(cluster, days)], as_json=as_json)


@certs.command(
    epilog="""\b
Examples:
  dwcp certs issue --region eu-west
  dwcp certs issue --region eu-west --node eu-west-2 --days 30
  dwcp certs issue --region eu-west --host eu-west.example.com --host 10.0.1.1
  dwcp certs issue --client billing --right data --key-space usage
  dwcp certs issue --client dashboard --right read
"""
)
@dir_option
@click.option("--region", help="Issue a link certificate for this region.")
@click.option("--node", default="", help="Restrict it to one node of the region.")
@click.option("--host", "hosts", multiple=True, help="Host name or IP address, for HTTPS.")
@click.option("--client", help="Issue a certificate for this HTTP client.")
@click.option(
    "--right",
    "rights",
    multiple=True,
    type=click.Choice(["data", "read", "write"]),
    help="Give a service data, and an operator read or write; may be repeated.",
)
@click.option(
    "--key-space",
    "key_spaces",
    multiple=True,
    help="Limit --right data to this key-space or log; may be repeated.",
)
@days_option(90)
@json_option
def issue(folder: Path, days: int, *, as_json: bool, **who: Any) -> None:
    """Issue a region's certificate and key, or a client's."""
    from dwcp.certs.authority import Authority  # noqa: PLC0415

    region, client, rights = who["region"], who["client"], who["rights"]
    if (region is None) == (client is None) or bool(rights) != (client is not None):
        raise click.UsageError("give either --region, or --client and --right")
    if who["key_spaces"] and {*rights} != {"data"}:
        raise click.UsageError("--key-space limits only --right data: give no other right")
    authority = Authority(folder)
    if client is None:
        issued = authority.issue(region, who["node"], days=days, hosts=who["hosts"])
    else:
        issued = authority.issue_client(client, rights, who["key_spaces"], days=days)
    _tell([issued], as_json=as_json)


@certs.command(
    epilog="""\b
Examples:
  dwcp certs rotate                     # all certificates, new keys
  dwcp certs rotate --region eu-west
  dwcp certs rotate --authority         # 1. trust a new CA beside the old one
  dwcp certs rotate                     # 2. when all nodes have the new ca.pem
  dwcp certs rotate --drop-old          # 3. when all nodes have their new certificates
Running nodes reload changed files; open sessions continue.
"""
)
@dir_option
@click.option("--region", help="Renew only this region's certificates.")
@click.option("--authority", is_flag=True, help="Create a new CA; ca.pem then holds both.")
@click.option("--drop-old", is_flag=True, help="Remove old CAs from ca.pem.")
@click.option("--days", type=click.IntRange(1, DAYS_MAX), help="Validity in days.")
@json_option
def rotate(
    folder: Path,
    region: str | None,
    days: int | None,
    *,
    authority: bool,
    drop_old: bool,
    as_json: bool,
) -> None:
    """Renew certificates, or replace the CA."""
    from dwcp.certs.authority import CA_DAYS, DAYS, Authority  # noqa: PLC0415

    if authority + drop_old + (region is not None) > 1:
        raise click.UsageError("give one of --region, --authority and --drop-old")
    chosen = Authority(folder)
    if authority:
        renewed = [chosen.rotate_authority(days or CA_DAYS)]
    elif drop_old:
        renewed = [chosen.drop_old()]
    else:
        renewed = chosen.rotate(region, days or DAYS)
    _tell(renewed, as_json=as_json)


@certs.command(
    epilog="""\b
Examples:
  dwcp certs show
  dwcp certs show --file /etc/dwcp/eu-west.pem --warn-days 14
"""
)
@dir_option
@click.option(
    "--file",
    "paths",
    type=click.Path(path_type=Path, dir_okay=False),
    multiple=True,
    help="Show this file instead of the directory; may be repeated.",
)
@click.option(
    "--warn-days", default=0, show_default=True, help="Exit 1 if one expires within this many days."
)
@json_option
def show(folder: Path, paths: Sequence[Path], warn_days: int, *, as_json: bool) -> None:
    """Show certificates, and exit 1 when one has expired."""
    from dwcp.certs.authority import Authority  # noqa: PLC0415
    from dwcp.certs.certificates import describe  # noqa: PLC0415

    found = [one for path in paths for one in describe(path)] or Authority(folder).issued()
    _tell(found, as_json=as_json)
    if any(one.days_left < warn_days for one in found):
        raise SystemExit(FAILED)


def _tell(found: Sequence["Issued"], *, as_json: bool) -> None:
    from rich.table import Table  # noqa: PLC0415

    table = Table("file", "names", "serial", "days left", box=None)
    for one in found:
        style = "red" if one.days_left < 0 else ""
        named = ", ".join(uri.removeprefix("dwcp://") for uri in one.uris)
        table.add_row(str(one.path), named, one.serial[:16], f"{one.days_left:,}", style=style)
    console.print(table)
    if as_json:
        emit_json({"certificates": [one.to_json() for one in found]})
