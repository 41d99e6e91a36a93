"""`dwcp config`: show, check and compare."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from rich.table import Table

from dwcp.cli.client import access_options, node_options
from dwcp.cli.literal import styled, value_text, visible
from dwcp.cli.mirror.run import import_config
from dwcp.cli.output import ERROR, FAILED, console, emit_json, json_option, progress_console

if TYPE_CHECKING:
    from dwcp.client.http import NodeAccess
    from dwcp.config.region import RegionConfig

config_argument = click.argument("path", type=click.Path(path_type=Path, dir_okay=False))


@click.group(
    epilog="""\b
Examples:
  dwcp config check eu-west.yaml
  dwcp config show eu-west.yaml --json
  dwcp config diff eu-west.yaml us-east.yaml
  dwcp config diff eu-west.yaml --url http://127.0.0.1:6066
  dwcp config import mm2.properties
"""
)
def config() -> None:
    """Show, check, compare or import configurations of regions."""


config.add_command(import_config)


@config.command()
@config_argument
@json_option
def show(path: Path, *, as_json: bool) -> None:
    """Print the effective values, defaults included, and the fixed limits beside them."""
    import yaml  # noqa: PLC0415 - `dwcp --help` stays fast

    from dwcp.config.limits import LIMITS, limit_values  # noqa: PLC0415
    from dwcp.config.region import load_config  # noqa: PLC0415

    loaded = load_config(path)
    values = loaded.model_dump(mode="json")
    if as_json:
        emit_json({**values, "limits": limit_values()})
        return
    if not loaded.is_linked and "listen" not in loaded.link.model_fields_set:
        del values["link"]["listen"]  # written out, it would open the link port
    click.echo(yaml.safe_dump(values, sort_keys=False), nl=False)
    # Comments, so that what is shown can be used as a configuration.
    click.echo("# fixed limits")
    for name, limit in LIMITS.items():
        click.echo(f"# {name}: {limit.value:,}  {limit.meaning}")


@config.command()
@config_argument
@json_option
def check(path: Path, *, as_json: bool) -> None:
    """Report all errors in the file, and in the certificates, keys and secrets that it names.

    Exit code 3: there are errors. Warnings do not change the exit code.
    """
    from dwcp.config.loading import examine  # noqa: PLC0415
    from dwcp.config.region import RegionConfig  # noqa: PLC0415

    report = examine(RegionConfig, path, open_files=True)
    checked, warnings = report.config, report.warnings
    for text in warnings:
        progress_console.print(styled("warning:", "yellow"), visible(text))
    if report.problems:
        if as_json:
            texts = [{"field": error.field, "message": str(error)} for error in report.problems]
            emit_json({"ok": False, "error": {"reason": "Config", "problems": texts}})
        for error in report.problems:
            console.print(styled(error, "red"))
        raise SystemExit(ERROR)
    if as_json:
        identity = {"region": checked.region, "shared_hash": checked.shared_hash}
        emit_json({"ok": True, **identity, "warnings": warnings})
    else:
        console.print(
            styled("ok:", "green"),
            f"region {checked.region}, peers {', '.join(checked.peers) or 'none'}",
        )


@config.command()
@config_argument
@click.argument("other", required=False, type=click.Path(path_type=Path, dir_okay=False))
@node_options(click.option("--url", help="Compare with what the node at this address runs with."))
@access_options
@json_option
def diff(
    path: Path, other: Path | None, url: str | None, access: "NodeAccess", *, as_json: bool
) -> None:
    """Print the settings that are not the defaults; with another file, those that differ.

    Exit code 1: a setting differs that must be equal in all regions. Restrictions that differ are
    only a warning, because a rolling restart changes them.
    """
    from dwcp.client.http import get_json  # noqa: PLC0415
    from dwcp.config.loading import validate  # noqa: PLC0415
    from dwcp.config.region import SHARED, flat_settings, load_config, parse_config  # noqa: PLC0415

    ours = load_config(path)
    if url is not None:
        # The node runs with these values, whatever this version's rules say of them.
        running = asyncio.run(get_json(url, "/config", access))
        theirs, name = validate(type(ours), running).config, url
    elif other is not None:
        theirs, name = load_config(other), str(other)
    else:
        theirs, name = parse_config({"region": ours.region}), "default"
    names = (name, str(path))
    before, after = flat_settings(theirs), flat_settings(ours)
    differ = {name: [before[name], after[name]] for name in before if before[name] != after[name]}
    if theirs.has_automatic_baselines != ours.has_automatic_baselines:
        are_automatic = [theirs.has_automatic_baselines, ours.has_automatic_baselines]
        differ["dwcp.compression.enable_dictionary"] = are_automatic
    wrong = [one for one in SHARED if other is not None and one in differ]
    unequal = _unequal_restrictions(ours, theirs) if other is not None or url is not None else []
    if as_json:
        emit_json({"settings": differ, "must_be_equal": wrong, "restrictions": unequal})
    else:
        table = Table("setting", *names, box=None)
        for name, values in differ.items():
            for row in _differences(name, *values):
                table.add_row(*row, style="red" if name in wrong else None)
        console.print(table)
        for name in wrong:
            console.print(f"{name} must be equal in all regions", style="red")
        if unequal:
            is_one_region = ours.region == theirs.region
            effect = (
                "the stricter node binds both" if is_one_region else "each region keeps its own"
            )
            text = f"these restrictions differ, and {effect}: {', '.join(unequal)}"
            console.print(styled("warning:", "yellow"), visible(text))
    if wrong:
        raise SystemExit(FAILED)


def _unequal_restrictions(ours: "RegionConfig", theirs: "RegionConfig") -> list[str]:
    """Name the restrictions that two nodes of a region, or two regions, should agree on."""
    from streams.security.rule_checks import added_rules, differing_rules  # noqa: PLC0415

    own, other = ours.restrictions, theirs.restrictions
    if ours.region == theirs.region:
        rules = [*added_rules(own, other), *added_rules(other, own)]
    else:
        rules = [*differing_rules(own, other, (ours.region, theirs.region))]
    return sorted(set(map(str, rules)))


def _differences(name: str, before: Any, after: Any) -> Iterator[tuple[str, str, str]]:
    """Yield a row for each nested value that differs."""
    old, new = dict(_leaves(name, before)), dict(_leaves(name, after))
    for path in old | new:
        if old.get(path) != new.get(path):
            yield path, _cell(old.get(path)), _cell(new.get(path))


def _leaves(path: str, value: Any) -> Iterator[tuple[str, Any]]:
    if isinstance(value, dict) and value:
        for key, child in value.items():
            yield from _leaves(f"{path}.{key}", child)
    elif isinstance(value, list) and value:
        for index, child in enumerate(value):
            yield from _leaves(f"{path}[{index}]", child)
    else:
        yield path, value


def _cell(value: Any) -> str:
    return "-" if value is None else value_text(value)
