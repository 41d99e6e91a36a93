"""`dwcp support`: one file for whoever helps."""

import asyncio
import json
import platform
import re
import time
import zipfile
from importlib.metadata import distributions
from pathlib import Path
from typing import Any, Final

import click

from connectors.private_files import private
from dwcp.cli.client import access_options, urls_option
from dwcp.cli.output import console, emit_json, json_option, report_silent
from dwcp.client.http import NodeAccess, get_json, get_text
from schemas.errors import NodeError

_PATHS: Final = (
    *("status", "config", "links", "links/shape", "mirror", "consensus", "baselines"),
    *("forecasts", "placements", "overview", "metrics"),
)


@click.command(
    epilog="""\b
Examples:
  dwcp support
  dwcp support --url http://10.0.0.1:6066 --url http://10.0.0.2:6066 --output case-17.zip
"""
)
@urls_option
@click.option(
    "--output",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Default: dwcp-support-TIME.zip.",
)
@access_options
@json_option
def support(
    urls: tuple[str, ...], output: Path | None, access: NodeAccess, *, as_json: bool
) -> None:
    """Write a diagnostics bundle without secrets.

    It holds names of topics, hosts and locks, but no state, keys or records.
    """
    path = output or Path(time.strftime("dwcp-support-%Y%m%d-%H%M%S.zip"))
    files, silent = asyncio.run(_ask_all(urls, access))
    files["machine.json"] = json.dumps(_machine(), indent=1)
    with (
        open(path, "wb", opener=private) as file,
        zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as packed,
    ):
        for name, text in files.items():
            packed.writestr(name, _without_secrets(text, access))
    if as_json:
        emit_json({"path": str(path), "files": sorted(files), "silent": silent})
    else:
        console.print(f"{path}: {len(files)} files, {path.stat().st_size:,} bytes")
    report_silent(silent)


async def _ask_all(urls: tuple[str, ...], access: NodeAccess) -> tuple[dict[str, str], list[str]]:
    """Return what nodes answer, by file name, and who is silent."""
    files: dict[str, str] = {}
    silent = []
    for number, url in enumerate(urls, start=1):
        try:
            status = await get_json(url, "/status", access)
        except NodeError as error:
            silent.append(str(error))
            continue
        folder = f"{number}-{status['node']}"
        for path in _PATHS:
            try:
                text = await get_text(url, f"/{path}", access)
            except NodeError as error:  # a module that is off says so
                text = str(error)
            files[f"{folder}/{path.replace('/', '-')}.txt"] = text
    return files, silent


def _machine() -> dict[str, Any]:
    found = {one.metadata["Name"]: one.version for one in distributions()}
    return {
        "system": platform.platform(),
        "python": platform.python_version(),
        "packages": dict(sorted(found.items())),
    }


def _without_secrets(text: str, access: NodeAccess) -> str:
    """Take out what should not be there anyway: our tokens, and passwords in addresses."""
    for one in (access, *access.saved.values()):
        for token in filter(None, (one.token, one.read_token, one.write_token)):
            text = text.replace(token, "***")
    return re.sub(r"://[^/\s\"@]+@", "://***@", text)
