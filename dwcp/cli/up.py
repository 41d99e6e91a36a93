"""`dwcp up`: linked regions on this machine."""
# ruff: noqa: PLC0415 - `dwcp --help` stays fast

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from dwcp.cli.literal import styled
from dwcp.cli.output import console, emit_json, json_option, progress_console
from dwcp.topology import HELP, MESH, TOPOLOGIES, parse_regions
from schemas.errors import ConfigError, NodeError

if TYPE_CHECKING:
    from dwcp.demo.registries import Registries
    from dwcp.local import Wanted

REGIONS = "eu-west,us-east"


def _check_rules(_context: click.Context, _option: click.Parameter, rules: int | None) -> None:
    if rules not in (None, 2):
        raise click.BadParameter(
            "leave it out: every new change follows merge rules 2, and stored entities read as "
            "before. See docs/releases/0.9.0.md for the results that differ"
        )


@click.command(
    epilog="""\b
Examples:
  dwcp up
  dwcp up --regions eu-west,us-east,ap-south --json
  dwcp up --regions a,b,c,d --topology ring
  dwcp up --registry
  dwcp up --registry-url eu-west=http://127.0.0.1:8081
  dwcp up --temporary --json
"""
)
@click.option(
    "--regions", default=REGIONS, show_default=True, help="Names of the regions, comma-separated."
)
@click.option("--topology", type=click.Choice(TOPOLOGIES), show_default=MESH, help=HELP)
@click.option("--merge-rules", type=int, hidden=True, expose_value=False, callback=_check_rules)
@click.option(
    "--registry/--no-registry",
    default=None,
    help="Start a Schema Registry in each region, and write dwcp.merged in Confluent's wire "
    "format. Default: as before, at first none.",
)
@click.option(
    "--registry-url",
    metavar="REGION=URL",
    multiple=True,
    help="Give a region a Schema Registry that is running already. Repeatable.",
)
@click.option(
    "--temporary",
    is_flag=True,
    help="For tests: use a new folder and free ports, and stay in the foreground. Ctrl-C, or the "
    "end of a pipe on standard input, stops the regions and deletes their data.",
)
@json_option
def up(
    regions: str,
    topology: str | None,
    *,
    temporary: bool,
    as_json: bool,
    **registry_options: Any,
) -> None:
    """Start linked regions on this machine, each with a broker and a node.

    They run until `dwcp down`. Data is kept between runs in $XDG_DATA_HOME/dwcp/local (on Linux by
    default under ~/.local/share), and so are ports if still free. The first start downloads Kafka
    (45 MB), and the first with --registry downloads Apicurio Registry (101 MB).

    While they run, this restarts those that were killed, or only those of them in --regions.
    """
    from dwcp.local import Wanted, find_local, local_folder, start_local

    names = parse_regions(regions)
    wanted = Wanted(names, topology or MESH, _registries(names, **registry_options))
    if temporary:
        _run_temporary(wanted, as_json=as_json)
        return
    folder = local_folder()
    found = find_local(folder)
    restarted: list[str] = []
    if found is None:
        _prepare(folder, wanted)
        with progress_console.status(f"starting {len(names)} brokers and {len(names)} nodes"):
            found = start_local(folder, wanted)
    else:
        restarted, left_down = _restart_killed(folder, found, wanted, regions, topology)
        running = [one for one in found["regions"] if one["region"] not in left_down]
        _require_answers(folder, found, running)
        found |= {"regions": running}
    if restarted:
        (progress_console if as_json else console).print(f"restarted {', '.join(restarted)}")
    _show(found, as_json=as_json)
    if not as_json and not restarted:
        _suggest_commands(found)


def _restart_killed(
    folder: Path, found: dict[str, Any], wanted: "Wanted", regions: str, topology: str | None
) -> tuple[list[str], list[str]]:
    """Return the regions that were restarted, and the killed ones that --regions leaves out."""
    from dwcp.rehearsal import killed_regions, restart_regions

    killed = asyncio.run(killed_regions(found))
    is_choice = regions != REGIONS and set(wanted.regions) <= set(killed)
    _require_same(folder, found, wanted, REGIONS if is_choice else regions, topology)
    chosen = list(wanted.regions) if is_choice else killed
    if chosen:
        with progress_console.status(f"restarting {', '.join(chosen)}"):
            asyncio.run(restart_regions(found, chosen))
    return chosen, [name for name in killed if name not in chosen]


def _registries(
    names: Sequence[str], *, registry: bool | None, registry_url: Sequence[str]
) -> "Registries | None":
    """Read the options; None if none is given."""
    from dwcp.demo.registries import Registries

    if registry is None and not registry_url:
        return None
    if registry is False and registry_url:
        raise click.UsageError("give either --no-registry or --registry-url")
    urls: dict[str, str] = {}
    for text in registry_url:
        region, _, url = text.partition("=")
        if not url or "://" in region:  # not quoted, because a URL may hold a password
            example = f"{names[0]}=http://127.0.0.1:8081"
            raise click.UsageError(f"give --registry-url as REGION=URL, such as {example}")
        if urls.setdefault(region, url) != url:
            raise ConfigError("--registry-url", region, "give each region only once")
    registries = Registries(bool(registry), urls)
    registries.check_regions("--registry-url", names)
    return registries


def _prepare(folder: Path, wanted: "Wanted") -> None:
    """Ask the given registries, and download what is missing."""
    from dwcp.cli.jars import fetch_jars_for, fetch_registry
    from dwcp.demo.registries import check_reachable
    from dwcp.local import local_registries

    registries = wanted.registries or local_registries(folder)
    option = "--registry-url" if wanted.registries else "--registry-url (kept until --no-registry)"
    for name in wanted.regions:
        if name in registries.urls:
            asyncio.run(check_reachable(option, name, {"url": registries.urls[name]}))
    fetch_jars_for(folder / name / "kafka" for name in wanted.regions)
    if any(map(registries.starts_one, wanted.regions)):
        fetch_registry()


def _run_temporary(wanted: "Wanted", *, as_json: bool) -> None:
    from dwcp.temporary import run_temporary

    def announce(found: dict[str, Any]) -> None:
        _show(found, as_json=as_json)
        if not as_json:
            console.print("\nCommands reach a region by --url. Ctrl-C stops and deletes them all.")

    run_temporary(wanted, lambda folder: _prepare(folder, wanted), announce)


def _require_same(
    folder: Path, found: dict[str, Any], wanted: "Wanted", regions: str, topology: str | None
) -> None:
    """Refuse options that the running regions do not have."""
    from dwcp.local import local_registries

    if {one["region"] for one in found["regions"]} != set(wanted.regions) and regions != REGIONS:
        running = ", ".join(one["region"] for one in found["regions"])
        raise ConfigError("--regions", regions, f"{running} are already running: `dwcp down` first")
    if topology not in (None, found.get("topology", MESH)):
        remedy = f"the regions run as a {found.get('topology', MESH)} already: `dwcp down` first"
        raise ConfigError("--topology", topology, remedy)
    if wanted.registries is not None and wanted.registries != local_registries(folder):
        used = ", ".join(filter(None, (one.get("registry") for one in found["regions"])))
        remedy = f"the regions run with {used or 'no registry'} already: `dwcp down` first"
        if wanted.registries.urls:
            raise ConfigError("--registry-url", ", ".join(wanted.registries.urls), remedy)
        raise ConfigError("--registry", wanted.registries.is_embedded, remedy)


def _require_answers(
    folder: Path, found: dict[str, Any], regions: Sequence[dict[str, Any]]
) -> None:
    from dwcp.local import down_regions, local_registries

    if down := asyncio.run(down_regions(regions, local_registries(folder))):
        running = ",".join(one["region"] for one in found["regions"])
        if found.get("topology", MESH) != MESH:
            running += f" --topology {found['topology']}"
        again = f"`dwcp down && dwcp up --regions {running}`"
        raise NodeError(f"{', '.join(down)} does not answer: {again}")


def _show(found: dict[str, Any], *, as_json: bool) -> None:
    from connectors.embedded.host import OPEN_TO_ALL

    progress_console.print(OPEN_TO_ALL)
    if any(one.get("registry") for one in found["regions"]):
        progress_console.print("a Schema Registry that DWCP starts has none either")
    if as_json:
        emit_json({"regions": found["regions"], "topology": found.get("topology", MESH)})
        return
    for one in found["regions"]:
        addresses = f" console {one['url']}  Kafka {one['bootstrap']}"
        if one.get("registry"):
            addresses += f"  registry {one['registry']}"
        console.print(styled(one["region"], "bold"), addresses, soft_wrap=True)


def _suggest_commands(found: dict[str, Any]) -> None:
    first, second = found["regions"][0]["region"], found["regions"][:2][-1]["region"]
    console.print(
        "\nShare state:\n"
        f"  dwcp state patch vm-1 /power=on --region {first}\n"
        f"  dwcp state get vm-1 --region {second}\n"
        "\nMirror a topic:\n"
        f"  dwcp kafka topics --region {first} --create --topic orders\n"
        f"  dwcp mirror add orders --from {first} --to {second}\n"
        f"  echo hello | dwcp kafka console-producer --region {first} --topic orders\n"
        f"  dwcp kafka console-consumer --region {second} --topic {first}.orders "
        "--from-beginning --max-messages 1\n"
        "  dwcp mirror status\n"
        "\n`dwcp --help` also has Raft logs, locks and VM moves. `dwcp down` stops the regions.",
    )
