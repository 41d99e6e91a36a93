"""`dwcp kafka`: one broker of our own in the background: up, down, status."""

import asyncio
import dataclasses
import os
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from dwcp.cli.acl_commands import acl_command
from dwcp.cli.literal import styled
from dwcp.cli.output import console, emit_json, json_option, progress_console, reports_errors
from schemas.errors import ConfigError

if TYPE_CHECKING:
    from connectors.embedded.detached import BrokerStatus

PORT: Final = 9092
_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,63}")


# Kafka's own kafka-topics, kafka-console-producer, ...: names and classes.
_TOOLS: Final = {
    "topics": "TopicCommand",
    "configs": "ConfigCommand",
    "console-producer": "ConsoleProducer",
    "console-consumer": "consumer.ConsoleConsumer",
    "consumer-groups": "consumer.group.ConsumerGroupCommand",
}
_NEEDS_NO_REGION: Final = ("--bootstrap-", "--help", "--version")
_LOGIN_OPTIONS: Final = ("--command-", "--consumer", "--producer")  # such as --consumer.config


@click.group(
    epilog="""\b
Examples:
  dwcp kafka up
  dwcp kafka topics --bootstrap-server localhost:9092 --list
  echo hello | dwcp kafka console-producer --region eu-west --topic orders
"""
)
def kafka() -> None:
    """Run the embedded broker and Kafka's tools; print ACLs.

    The embedded broker is for development: one Apache Kafka node on 127.0.0.1, without
    authentication. Its first start downloads 45 MB of jars. Java is included.
    """


def _with_place(command: Callable[..., None]) -> Callable[..., None]:
    """Give a command the options that say which broker is meant."""
    name = click.option(
        "--name", default="default", show_default=True, help="Broker name, if you run several."
    )
    folder = click.option(
        "--data-dir",
        type=click.Path(file_okay=False, path_type=Path),
        help="Data directory. Default: kafka/NAME in DWCP's user data directory.",
    )
    return name(folder(command))


@kafka.command(
    epilog="""\b
Examples:
  dwcp kafka up
  dwcp kafka up --name second --port 9192 --json
"""
)
@_with_place
@click.option("--port", type=click.IntRange(1, 65_535), help=f"Client port. Default: {PORT}.")
@json_option
def up(name: str, data_dir: Path | None, port: int | None, *, as_json: bool) -> None:
    """Start the embedded broker in the background, unless it is running.

    Data from earlier runs is kept.
    """
    from connectors.embedded.detached import find_detached, start_detached  # noqa: PLC0415
    from connectors.embedded.host import OPEN_TO_ALL, require_free_port  # noqa: PLC0415
    from dwcp.cli.jars import fetch_jars_for  # noqa: PLC0415

    place = _Place.of(name, data_dir)
    found = asyncio.run(find_detached(place.data_dir))
    is_started = not found.is_running
    if is_started:
        require_free_port(port or PORT)  # before 45 MB are fetched in vain
        fetch_jars_for([place.data_dir])
        with progress_console.status("starting Kafka"):
            found = asyncio.run(start_detached(place.data_dir, port=port or PORT))
        progress_console.print(OPEN_TO_ALL)
    elif port is not None and found.port not in {None, port}:
        remedy = (
            f"broker {name!r} is already running on port {found.port}; stop it with `dwcp kafka "
            "down`"
        )
        raise ConfigError("--port", port, remedy)
    _report(place, found, as_json=as_json, more={"started": is_started})


@kafka.command(epilog="Example: dwcp kafka down")
@_with_place
@json_option
def down(name: str, data_dir: Path | None, *, as_json: bool) -> None:
    """Stop the embedded broker and keep its data."""
    from connectors.embedded.detached import stop_detached  # noqa: PLC0415

    place = _Place.of(name, data_dir)
    is_stopped = asyncio.run(stop_detached(place.data_dir))
    if as_json:
        emit_json({"name": name, "stopped": is_stopped, "data_dir": str(place.data_dir)})
    else:
        said = "stopped" if is_stopped else "is not running"
        console.print(f"broker {name} {said}; data in {place.data_dir}")


@kafka.command(epilog="Example: dwcp kafka status --json")
@_with_place
@json_option
def status(name: str, data_dir: Path | None, *, as_json: bool) -> None:
    """Show the embedded broker's state, address and memory use."""
    from connectors.embedded.detached import find_detached  # noqa: PLC0415

    place = _Place.of(name, data_dir)
    _report(place, asyncio.run(find_detached(place.data_dir)), as_json=as_json)


@dataclass(frozen=True, slots=True)
class _Place:
    """A broker's name and folder."""

    name: str
    data_dir: Path

    @classmethod
    def of(cls, name: str, data_dir: Path | None) -> "_Place":
        from connectors.embedded.host import data_folder  # noqa: PLC0415

        if not _NAME.fullmatch(name):
            raise ConfigError("--name", name, "letters, digits, '.', '_' and '-', 64 at most")
        return cls(name, (data_dir or data_folder() / "kafka" / name).resolve())


def _report(
    place: _Place, found: "BrokerStatus", *, as_json: bool, more: dict[str, Any] | None = None
) -> None:
    if as_json:
        uptime_s = None if found.uptime_s is None else round(found.uptime_s, 1)
        emit_json(
            {
                "name": place.name,
                "running": found.is_running,
                "ready": found.is_ready,
                "bootstrap": found.bootstrap,
                "pid": found.pid,
                "resident_bytes": found.resident_bytes,
                "uptime_s": uptime_s,
                "version": found.kafka_version,
                "data_dir": str(place.data_dir),
                **(more or {}),
            }
        )
        return
    title, folder = f"broker {place.name}", str(place.data_dir)
    if not found.is_running:
        console.print(f"{title} is not running; data in {folder}")
    elif found.pid is None:
        console.print(f"{title} is starting, or runs as another user; data in {folder}")
    else:
        state = styled("ready", "green") if found.is_ready else styled("not answering", "red")
        console.print(
            f"{title}:",
            state,
            f"on {found.bootstrap}, Kafka {found.kafka_version}, "
            f"pid {found.pid}, {(found.resident_bytes or 0) >> 20} MiB, "
            f"up {found.uptime_s or 0:.0f} s; data in {folder}",
        )


@kafka.command(
    epilog="""\b
Examples:
  dwcp kafka acls --region eu-west --user dwcp-eu-west
  dwcp kafka acls --region eu-west --user dwcp-eu-west --table orders
  dwcp kafka acls --service --user billing | sh      # needs kafka-acls.sh
"""
)
@click.option("--region", help="Print ACLs for a node of this region.")
@click.option(
    "--service", is_flag=True, help="Print ACLs for a service that produces state changes."
)
@click.option("--copies-from", multiple=True, help="Source region of mirror topics here.")
@click.option("--copied", multiple=True, help="Local topic that other regions mirror.")
@click.option("--follow-acls", is_flag=True, help="Include what `mirror add --follow-acls` needs.")
@click.option(
    "--merged-topic", is_flag=True, help="Let a service read all entities from dwcp.merged."
)
@click.option(
    "--table", "tables", multiple=True, help="Topic that is a table; a service reads its output."
)
@click.option(
    "--config",
    "config_path",
    type=click.Path(path_type=Path, dir_okay=False),
    help="A region's YAML, whose `state.tables` are included.",
)
@click.option("--service-logs", is_flag=True, help="Include this region's service logs.")
@click.option(
    "--trim-logs", is_flag=True, help="Include DELETE on service logs and copies, to trim them."
)
@click.option("--user", required=True, help="Kafka user name.")
@json_option
def acls(region: str | None, user: str, *, service: bool, as_json: bool, **copying: Any) -> None:
    """Print the minimum ACLs for a node or a producing service.

    The output is a list of kafka-acls.sh commands. Put --bootstrap-server and --command-config in
    $KAFKA.
    """
    from streams.security.kafka_access import (  # noqa: PLC0415
        copying_access,
        node_access,
        producer_access,
        retention_access,
        service_log_access,
        table_access,
        table_reader_access,
        trimming_access,
    )

    if (region is None) != service:
        raise click.UsageError("give either --region or --service")
    merged_topic = copying.pop("merged_topic")
    if region is None:
        wanted = producer_access(merged_topic=merged_topic)
    else:
        wanted = [*retention_access(), *node_access(region)]
    tables = _tables_of(copying.pop("tables"), copying.pop("config_path"))
    wanted += table_reader_access(tables) if region is None else table_access(tables)
    trims_logs = copying.pop("trim_logs")
    if copying.pop("service_logs") or trims_logs:  # a trim saves stranded entries, also of a copy
        wanted += service_log_access()
    if trims_logs:
        wanted += trimming_access(copying["copies_from"])
    wanted += copying_access(**copying)
    if as_json:
        emit_json({"user": user, "acls": [dataclasses.asdict(one) for one in wanted]})
        return
    grant = {"principal": f"User:{user}", "host": "*", "is_allowed": True}
    for access in wanted:
        console.print(acl_command(grant | dataclasses.asdict(access) | {"resource": access.kind}))


def _tables_of(named: Sequence[str], config_path: Path | None) -> list[str]:
    from dwcp.config.loading import load  # noqa: PLC0415
    from dwcp.config.region import RegionConfig  # noqa: PLC0415
    from streams.state.tables.declarations import check_topic  # noqa: PLC0415

    for topic in named:
        check_topic(topic)
    in_file = load(RegionConfig, config_path).state.tables if config_path else ()
    return [*dict.fromkeys([*(one.topic for one in in_file), *named])]


def _add_tool(name: str, class_name: str) -> None:
    """Add a command that becomes one of Kafka's tools."""

    @kafka.command(
        name,
        context_settings={"ignore_unknown_options": True},
        help=f"Run Kafka's own kafka-{name}; `-- --help` lists its options.",
    )
    @click.option(
        "--region", help="Instead of --bootstrap-server: a context or a `dwcp up` region."
    )
    @click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
    @reports_errors
    def run(region: str | None, arguments: tuple[str, ...]) -> None:
        from connectors.embedded.jars import tools_version  # noqa: PLC0415
        from connectors.embedded.java import find_java  # noqa: PLC0415
        from connectors.embedded.settings import tool_command  # noqa: PLC0415
        from dwcp.cli.jars import fetch_jars  # noqa: PLC0415
        from dwcp.cli.kafka_option import tool_bootstrap  # noqa: PLC0415

        if not region and not any(one.startswith(_NEEDS_NO_REGION) for one in arguments):
            raise click.UsageError("give --region or --bootstrap-server")
        has_login = any(argument.startswith(_LOGIN_OPTIONS) for argument in arguments)
        bootstrap = region and tool_bootstrap(region, has_login=has_login)
        place = ["--bootstrap-server", bootstrap] if bootstrap else []
        version = tools_version()
        command = tool_command(find_java(), fetch_jars(version), class_name, version)
        os.execv(command[0], [*command, *place, *arguments])  # noqa: S606 - Java, as it was found


for _name, _class_name in _TOOLS.items():
    _add_tool(_name, _class_name)
