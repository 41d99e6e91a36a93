"""Reads all regional keys through a node, and changes them only where they are as it has read."""

import contextlib
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from dwcp.client.http import NodeAccess, for_each, get_lines
from dwcp.client.key_admin import RETRY_S, DumpLoader, LoadReport, region_nodes
from dwcp.client.key_dump import dumped_key, is_same_value
from dwcp.client.recovery.key_merge import ABSENT, Snapshot, Versioned, space_of
from dwcp.client.shared import LOCKS, ClientError, KeyCommands, key_path
from streams.resources.account import ACCOUNTS

_CALLS_AT_ONCE: Final = 24
_REFUSALS: Final = (400, 409, 413)


class Change(NamedTuple):
    """A key's content as it was read, and its new value; None deletes it."""

    seen: Versioned
    value: Any


async def read_dump(
    url: str, access: NodeAccess, source: str = "", ended_after: Sequence[int] = ()
) -> Snapshot:
    """Return a region's keys, or those of its mirror of `source`; raises NodeError."""
    params = {"from": source, "ended_after": ",".join(map(str, ended_after))}
    groups, keys, ended, allowed_regions = [], {}, set(), {}
    async with contextlib.aclosing(get_lines(url, "/consensus/dump", params, access)) as lines:
        async for line in lines:
            if "key" in line:
                keys[line["key"]] = Versioned(line["value"], line["version"])
            elif "ended" in line:
                ended.add(line["ended"])
            elif "groups" in line:
                groups, allowed_regions = line["groups"], line["allowed_regions"]
    return Snapshot(groups, keys, frozenset(ended), allowed_regions)


def services_keys(dump: Snapshot) -> Snapshot:
    """Leave out locks, the nodes' accounts, and what remains of key-spaces that changed scope."""
    moved = dump.moved_spaces
    keys = {
        key: content
        for key, content in dump.keys.items()
        if space_of(key) not in moved and not key.startswith((ACCOUNTS, f"{LOCKS}/"))
    }
    return dump._replace(keys=keys)


async def change_keys(
    url: str, access: NodeAccess, changes: Mapping[str, Change], *, is_dry_run: bool = False
) -> dict[str, str]:
    """Make the changes, and return why some keys were refused; raises NodeError.

    A dry run checks only whether the region can take the new keys.
    """
    if not changes:
        return {}
    new = [key for key in sorted(changes) if changes[key].seen is ABSENT]
    report = LoadReport()
    async with region_nodes(url, access, RETRY_S) as nodes:
        commands = KeyCommands(nodes)

        async def replace(key: str) -> None:
            seen, value = changes[key]
            put = commands.request(key_path(key), {"value": value, "expected": seen.version})
            try:
                await commands.send(put)
            except ClientError as error:
                if error.status not in _REFUSALS:
                    raise
                if error.reason != "Conflict":
                    report.refused[key] = str(error)
                elif not is_same_value((await commands.get(key)).value, value):  # else it is ours
                    report.differing.append(key)

        if not is_dry_run:  # first, because deletions make room
            await for_each(sorted(changes.keys() - {*new}), replace, _CALLS_AT_ONCE)
        if new:
            dumped = [dumped_key({"key": key, "value": changes[key].value}) for key in new]
            await DumpLoader(nodes, report, lambda *_: None).load(dumped, is_dry_run=is_dry_run)
    differing = dict.fromkeys(report.differing, "a service has written or leased it meanwhile")
    return differing | report.skipped | report.refused
