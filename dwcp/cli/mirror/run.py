"""`dwcp mirror run` and `dwcp config import`: MirrorMaker 2 configurations as they are."""
# ruff: noqa: PLC0415 - `dwcp --help` stays fast

from collections import defaultdict
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from dwcp.cli.literal import styled, visible
from dwcp.cli.output import ERROR, emit_json, json_option, progress_console
from dwcp.mirrormaker.model import Verdict
from schemas.errors import ConfigError

if TYPE_CHECKING:
    from dwcp.config.region import RegionConfig
    from dwcp.mirrormaker.translation import Translation


def _aliases(_: click.Context, __: click.Parameter, values: tuple[str, ...]) -> list[str]:
    return " ".join(values).replace(",", " ").split()


def _region_names(_: click.Context, __: click.Parameter, values: tuple[str, ...]) -> dict[str, str]:
    if not all("=" in value for value in values):
        raise click.BadParameter("write ALIAS=NAME")
    return dict(value.split("=", 1) for value in values)


def file_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add FILE, --clusters and --region."""
    command = click.option(
        "--region",
        "regions",
        multiple=True,
        metavar="ALIAS=NAME",
        callback=_region_names,
        help="A cluster's region name, if it has one already. Default: its alias in lower case.",
    )(command)
    command = click.option(
        "--clusters",
        "targets",
        multiple=True,
        metavar="ALIAS[,ALIAS]",
        callback=_aliases,
        help="Only the flows into these clusters, as in MirrorMaker.",
    )(command)
    path = click.Path(path_type=Path, dir_okay=False)
    return click.argument("files", metavar="FILE...", nargs=-1, required=True, type=path)(command)


@click.command(
    epilog="""\b
Examples:
  dwcp mirror run mm2.properties
  dwcp mirror run mm2.properties --clusters backup --port 8080
  dwcp mirror run mm2.properties --workers 4
  dwcp mirror run source.json checkpoint.json heartbeat.json

Exit code 3: a key was refused, or no target cluster can be used."""
)
@file_options
@click.option(
    "--port",
    type=click.IntRange(1, 65_535),
    help="Web port of the first target; further ones count up. Default: the first free from 6066.",
)
@click.option(
    "--config",
    "config_path",
    type=click.Path(path_type=Path, dir_okay=False),
    help="YAML with further node settings, such as `web`; it overrides FILE.",
)
@click.option(
    "--workers",
    type=click.IntRange(1, 64),
    default=1,
    help="Run and supervise this many processes, on consecutive web ports; one uses one core.",
)
@click.option("--worker-index", type=click.IntRange(0), hidden=True)
@click.option("--worker-port", "worker_ports", type=int, multiple=True, hidden=True)
@click.option("--log-json", is_flag=True, help="Log JSON lines.")
@json_option
def run(
    files: tuple[Path, ...],
    targets: list[str],
    regions: dict[str, str],
    *,
    as_json: bool,
    **options: Any,
) -> None:
    """Run a MirrorMaker 2 configuration until SIGTERM or SIGINT.

    Stop MirrorMaker first: DWCP continues from its offsets. Nothing is written to a source
    cluster. Processes that run the same FILE share the work. Give all connectors of Kafka Connect
    together, as several files or as one list.
    """
    import structlog

    from dwcp.cli.start import name_worker_in_logs, run_workers, start_logs
    from dwcp.mirrormaker.provided_secrets import following_providers
    from dwcp.mirrormaker.runner import node_configs, read_overrides, worker_configs
    from dwcp.mirrormaker.translation import translate

    log_json, config_path = options["log_json"], options["config_path"]
    start_logs(log_json=log_json, as_json=as_json)
    if options["workers"] > 1:
        _require_regular_files([*files, *filter(None, [config_path])])
    read = partial(translate, files, targets, regions, needs_secrets=True)
    translation = read()
    exit_if_refused(translation, as_json=as_json)
    following = following_providers(files, translation, read)
    overrides = read_overrides(config_path) if config_path else {}
    if (index := options["worker_index"]) is not None:
        configs = worker_configs(translation, overrides, options["worker_ports"], index)
        name_worker_in_logs(index, next(iter(configs.values())).node_name)
        _run_until_signal(configs, following, as_json=as_json)
        return
    log = structlog.get_logger(__name__)
    for setting in translation.settings:
        if setting.is_warning:
            log.warning("config.warning", key=setting.label, line=setting.line, text=setting.note)
    if keys := [setting.label for setting in translation.having(Verdict.NOT_NEEDED)]:
        log.info("config.not_needed", keys=keys, text="`dwcp config import` says why")
    with node_configs(translation, overrides, options["port"], options["workers"]) as configs:
        for config in configs.values():
            flows = [f"{source}->{config.region}" for source in config.mirror.sources]
            log.info("mirror.starting", flows=flows, console=config.web_url)
        if options["workers"] == 1:
            _run_until_signal(configs, following, as_json=as_json)
            return
        arguments = ["mirror", "run", *(str(path.absolute()) for path in files)]
        arguments += [f"--config={config_path}"] if config_path else []
        arguments += [f"--region={alias}={name}" for alias, name in regions.items()]
        for alias, config in configs.items():
            arguments += [f"--clusters={alias}", f"--worker-port={config.web.port}"]
        first_config = next(iter(configs.values()))
        run_workers(first_config, options["workers"], arguments, log_json=log_json, as_json=as_json)


def _require_regular_files(paths: list[Path]) -> None:
    for path in paths:
        if str(path) == "-" or (path.exists() and not path.is_file()):
            remedy = "each worker reads the file again: give a regular file, not a pipe"
            raise ConfigError("FILE", str(path), remedy)


def _run_until_signal(
    configs: "dict[str, RegionConfig]",
    following: AbstractAsyncContextManager[None],
    *,
    as_json: bool,
) -> None:
    from dwcp.cli.start import stop_on_signal
    from dwcp.mirrormaker.runner import run_nodes
    from transport.aio import loop

    async def until_signal() -> list[Any]:
        async with following:
            return await run_nodes(configs, stop_on_signal())

    statuses = loop.run(until_signal())
    if as_json:
        emit_json({"nodes": statuses})


@click.command(
    name="import",
    epilog="""\b
Examples:
  dwcp config import mm2.properties --clusters backup > backup.yaml
  kubectl get kafkamirrormaker2 my-mirror -o yaml | dwcp config import -
  dwcp config import source.json checkpoint.json heartbeat.json

Exit code 3: a key was refused.""",
)
@file_options
@json_option
def import_config(
    files: tuple[Path, ...], targets: list[str], regions: dict[str, str], *, as_json: bool
) -> None:
    """Print the node configuration for MirrorMaker 2, Kafka Connect or Strimzi files.

    There is one YAML document for each target cluster. Comments say what became of each key.
    Secrets are not printed, and no cluster is contacted.
    """
    import yaml

    from dwcp.mirrormaker.translation import translate

    translation = translate(files, targets, regions)
    exit_if_refused(translation, as_json=as_json)
    for setting in translation.settings:
        if setting.is_warning:
            text = visible(f"{setting.place}: {setting.note}")
            progress_console.print(styled("warning:", "yellow"), text)
    configs = [*translation.configs.values()]
    variables = {name: secret.key for name, secret in translation.secrets.items()}
    if as_json:
        emit_json({"configs": configs, "keys": _key_rows(translation), "variables": variables})
        return
    if len(configs) > 1:
        progress_console.print("each node needs a file of its own: choose one with --clusters")
    click.echo(yaml.safe_dump_all(configs, sort_keys=False), nl=False)
    comments: dict[str, list[str]] = defaultdict(list)
    for name, key in variables.items():
        comments["set these environment variables"].append(f"{name}: from {key}")
    for setting in (*translation.having(Verdict.USED), *translation.having(Verdict.NOT_NEEDED)):
        comments[": ".join(filter(None, (setting.verdict, setting.note)))].append(setting.label)
    for heading, lines in comments.items():
        click.echo("\n".join([f"\n# {visible(heading)}", *(f"#   {visible(x)}" for x in lines)]))


def _key_rows(translation: "Translation") -> list[dict[str, Any]]:
    return [
        {
            "key": s.key,
            "verdict": s.verdict.value,
            "note": s.note,
            "warning": s.is_warning,
            "origin": s.origin,
            "line": s.line,
        }
        for s in translation.settings
    ]


def exit_if_refused(translation: "Translation", *, as_json: bool) -> None:
    """Name the refused keys, if there are any, and exit."""
    texts = [f"{setting.place}: {setting.note}" for setting in translation.having(Verdict.REFUSED)]
    if not texts:
        return
    for text in texts:
        progress_console.print(styled("refused:", "bold red"), visible(text))
    if as_json:
        error = {"reason": "Config", "message": "; ".join(texts)}
        emit_json({"error": error, "keys": _key_rows(translation)})
    raise SystemExit(ERROR)
