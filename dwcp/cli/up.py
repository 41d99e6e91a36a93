"""`dwcp up`: linked regions on this machine."""

import asyncio

import click

from dwcp.cli.literal import styled
from dwcp.cli.output import console, emit_json, json_option, progress_console
from dwcp.topology import HELP, MESH, TOPOLOGIES, parse_regions
from schemas.errors import ConfigError, NodeError

REGIONS = "eu-west,us-east"


@click.command(
    epilog="""\b
Examples:
  dwcp up
  dwcp up --regions eu-west,us-east,ap-south --json
  dwcp up --regions a,b,c,d --topology ring
"""
)
@click.option(
    "--regions", default=REGIONS, show_default=True, help="Names of the regions, comma-separated."
)
@click.option("--topology", type=click.Choice(TOPOLOGIES), show_default=MESH, help=HELP)
@click.option(
    "--merge-rules",
    type=click.IntRange(1, 2),
    show_default="2 for new data, else as before",
    help="2 switches existing data to merge rules 2, for good.",
)
@json_option
def up(regions: str, topology: str | None, merge_rules: int | None, *, as_json: bool) -> None:
    """Start linked regions on this machine, each with a broker and a node.

    They run until `dwcp down`. Data is kept between runs in $XDG_DATA_HOME/dwcp/local (on Linux by
    default under ~/.local/share), and so are ports if still free. The first start downloads Kafka
    (45 MB).
    """
    from dwcp.cli.jars import fetch_jars_for  # noqa: PLC0415 - `dwcp --help` stays fast
    from dwcp.local import (  # noqa: PLC0415
        down_regions,
        find_local,
        local_folder,
        local_rules,
        start_local,
    )

    names = parse_regions(regions)
    folder = local_folder()
    found = find_local(folder)
    if found is None:
        fetch_jars_for(folder / name / "kafka" for name in names)
        with progress_console.status(f"starting {len(names)} brokers and {len(names)} nodes"):
            found = start_local(folder, names, topology or MESH, merge_rules)
    elif {one["region"] for one in found["regions"]} != set(names) and regions != REGIONS:
        running = ", ".join(one["region"] for one in found["regions"])
        raise ConfigError("--regions", regions, f"{running} are already running: `dwcp down` first")
    elif topology not in (None, found.get("topology", MESH)):
        remedy = f"the regions run as a {found.get('topology', MESH)} already: `dwcp down` first"
        raise ConfigError("--topology", topology, remedy)
    elif merge_rules not in (None, local_rules(folder)):
        remedy = f"the regions run with {local_rules(folder)} already: `dwcp down` first"
        raise ConfigError("--merge-rules", merge_rules, remedy)
    elif down := asyncio.run(down_regions(found["regions"])):
        running = ",".join(one["region"] for one in found["regions"])
        if found.get("topology", MESH) != MESH:
            running += f" --topology {found['topology']}"
        again = f"`dwcp down && dwcp up --regions {running}`"
        raise NodeError(f"{', '.join(down)} does not answer: {again}")
    if as_json:
        emit_json({"regions": found["regions"], "topology": found.get("topology", MESH)})
        return
    for one in found["regions"]:
        console.print(
            styled(one["region"], "bold"), f" console {one['url']}  Kafka {one['bootstrap']}"
        )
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
