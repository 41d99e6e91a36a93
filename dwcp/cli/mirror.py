"""`dwcp mirror`: copy topics between regions."""

import asyncio
from collections.abc import Callable
from typing import Any

import click
from rich.table import Table

from dwcp.cli.client import (
    access_options,
    region_url,
    region_url_option,
    urls_option,
)
from dwcp.cli.literal import styled
from dwcp.cli.mirror_groups import GROUP_COMMANDS
from dwcp.cli.mirror_status import join_ends, show_rows
from dwcp.cli.mirror_verify import verify
from dwcp.cli.output import console, emit_json, json_option, report_silent
from dwcp.client.http import NodeAccess, get_from_all, post_json

from_option = click.option("--from", "source", required=True, help="Region that the topic is of.")
to_option = click.option("--to", "target", required=True, help="Region that the copy is in.")


@click.group(
    epilog="""\b
Examples:
  dwcp mirror add orders --from eu-west --to us-east
  dwcp mirror add 'payments.*' --from eu-west --to us-east
  dwcp mirror list
  dwcp mirror status
"""
)
def mirror() -> None:
    """Copy topics between regions: each record once, in order.

    The topic `orders` of `eu-west` is called `eu-west.orders` elsewhere.
    """


for _command in (verify, *GROUP_COMMANDS):
    mirror.add_command(_command)


@mirror.command()
@click.argument("topic")
@from_option
@to_option
@click.option("--same-name", is_flag=True, help="Call the copy as the topic; one way only.")
@click.option(
    "--priority",
    type=click.Choice(["control", "state", "catch-up", "bulk"]),
    default="bulk",
    show_default=True,
    help="Who goes first when the link is full.",
)
@click.option(
    "--limit-mib-s",
    type=click.FloatRange(min=0),
    default=0.0,
    help="MiB a second that each node copies of it, on average; 0: no limit.",
)
@click.option(
    "--follow-settings",
    is_flag=True,
    help="Change retention and other settings of the copy whenever those of the topic change.",
)
@click.option(
    "--keep-retention",
    is_flag=True,
    help="Let the mirror topic keep a shorter retention than its source.",
)
@click.option("--follow-acls", is_flag=True, help="Let those read the copy who may read the topic.")
@click.option(
    "--schema-ids",
    is_flag=True,
    help="Give records the ids that their schemas have in the Schema Registry of --to.",
)
@region_url_option
@access_options
@json_option
def add(
    topic: str, source: str, target: str, url: str | None, access: NodeAccess, **options: Any
) -> None:
    """Begin to copy TOPIC; * and ? stand for any characters."""
    as_json = options.pop("as_json")
    if not options["keep_retention"]:
        del options["keep_retention"]  # a node of release 0.1.0 refuses the field
    rule = {"topic": topic, "from": source, "to": target, **options}
    found = asyncio.run(post_json(region_url(target, url), "/mirror", rule, access))
    if as_json:
        emit_json(found)
    else:
        copied = f"{found['topic']} of {source} will be copied to {found['target']} in {target}"
        console.print(f"{copied}; `dwcp mirror status` shows how far it is")
        _show_warnings(found)


def _changing(name: str, text: str) -> Callable[..., None]:
    """Make a command that changes an existing copy."""

    @mirror.command(name=name, help=text)
    @click.argument("topic")
    @from_option
    @to_option
    @region_url_option
    @access_options
    @json_option
    def change(
        topic: str,
        source: str,
        target: str,
        url: str | None,
        access: NodeAccess,
        *,
        as_json: bool,
    ) -> None:
        fields = {"topic": topic, "from": source, "to": target}
        _change(name, fields, region_url(target, url), access, as_json=as_json)

    return change


_changing("remove", "Stop copying TOPIC; what was copied stays.")
_changing("pause", "Stop copying TOPIC for a while.")


@mirror.command()
@click.argument("topic")
@from_option
@to_option
@click.option(
    "--at",
    type=click.Choice(["earliest", "latest", "next"]),
    help="Where stopped partitions go on: earliest or latest if records are gone; next leaves out "
    "one record that Kafka refuses.",
)
@region_url_option
@access_options
@json_option
def resume(topic: str, source: str, target: str, access: NodeAccess, **options: Any) -> None:
    """Go on copying TOPIC."""
    url, at, as_json = (options[name] for name in ("url", "at", "as_json"))
    fields = {"topic": topic, "from": source, "to": target} | ({} if at is None else {"at": at})
    _change("resume", fields, region_url(target, url), access, as_json=as_json)


@mirror.command(
    epilog="""\b
Example, where the regions are apart, so that a cut between them hides nothing:
  dwcp mirror status --url http://127.0.0.1:6066 --url http://127.0.0.1:6067

Exit code 1: a node did not answer."""
)
@urls_option
@access_options
@json_option
def status(urls: tuple[str, ...], access: NodeAccess, *, as_json: bool) -> None:
    """Show every copied topic: its state, how far it is behind, and what must not be copied."""
    answers, silent = asyncio.run(get_from_all(urls, "/mirror", access))
    rows = join_ends(answers)
    residency = {region: one for answer in answers for region, one in answer["residency"].items()}
    left_out = {
        (row["from"], row["to"], row["topic"]): row
        for answer in answers
        for row in answer.get("left_out", ())
    }
    if as_json:
        emit_json(
            {
                "topics": rows,
                "residency": residency,
                "silent": silent,
                "left_out": [*left_out.values()],
            }
        )
    else:
        _show_status(rows, residency, is_complete=not silent)
        for (source, target, topic), row in left_out.items():
            console.print(f"{topic} of {source} is not copied to {target}: {row['reason']}")
    report_silent(silent)


@mirror.command(name="list")
@urls_option
@access_options
@json_option
def list_rules(urls: tuple[str, ...], access: NodeAccess, *, as_json: bool) -> None:
    """Show what was added, patterns too; `status` shows the topics that they name."""
    answers, silent = asyncio.run(get_from_all(urls, "/mirror", access))
    found = {(r["to"], r["from"], r["topic"]): r for answer in answers for r in answer["rules"]}
    rules = [found[key] for key in sorted(found)]
    if as_json:
        emit_json({"rules": rules, "silent": silent})
    elif rules:
        table = Table("topic", "from", "to", "priority", "options", box=None)
        for rule in rules:
            place = (rule["topic"], rule["from"], rule["to"])
            table.add_row(*place, rule["priority"], ", ".join(_options(rule)))
        console.print(table)
    elif not silent:
        console.print("nothing was added: begin with `dwcp mirror add`")
    report_silent(silent)


def _options(rule: dict[str, Any]) -> list[str]:
    """Name what a rule has beyond its priority, as `add` calls it."""
    switches = (
        "paused",
        "same_name",
        "follow_settings",
        "follow_acls",
        "schema_ids",
        "keep_retention",
    )
    limit = [f"limit-mib-s {rule['limit_mib_s']:g}"] if rule["limit_mib_s"] else []
    return [name.replace("_", "-") for name in switches if rule.get(name)] + limit


def _show_status(
    rows: list[dict[str, Any]], residency: dict[str, Any], *, is_complete: bool
) -> None:
    if rows:
        show_rows(rows)
    elif is_complete:
        text = "no topic is copied: `dwcp mirror list` shows what was added"
        console.print(text)
    for region, rules in residency.items():
        for what, regions in (rules["topics"] | rules["key_spaces"]).items():
            where = f"may only go to {', '.join(regions)}" if regions else "never leaves"
            kind = "topic" if what in rules["topics"] else "key-space"
            console.print(f"{region}: {kind} {what} {where}")


def _change(
    action: str, fields: dict[str, Any], url: str, access: NodeAccess, *, as_json: bool
) -> None:
    found = asyncio.run(post_json(url, f"/mirror/{action}", fields, access))
    if as_json:
        emit_json(found)
    else:
        partitions = ", ".join(found.get("resumed", ()))
        outcome = "nothing changed" if found.get("unchanged") else f"{action}d {partitions}"
        console.print(f"{fields['topic']} of {fields['from']}: {outcome}".rstrip())
        _show_warnings(found)


def _show_warnings(answer: dict[str, Any]) -> None:
    for warning in answer.get("warnings", ()):
        console.print(styled("warning:", "yellow"), warning)
