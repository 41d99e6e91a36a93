"""What operators do with all of a region's keys: list the locks, and load a dump."""

import contextlib
import itertools
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Final

from dwcp.client.http import NodeAccess, NodeClient, for_each, node_error
from dwcp.client.key_dump import DumpedKey, is_same_value
from dwcp.client.shared import ANSWER_S, ClientError, KeyCommands, Request, key_path
from schemas.consensus_errors import UnavailableError
from streams.consensus.scopes import KeySpaces, Scope
from streams.consensus.views import ConsensusGroup

RETRY_S: Final = 30.0
_CALLS_AT_ONCE: Final = 24  # they share log entries, and leave a node's other clients their places
_REFUSALS: Final = (
    HTTPStatus.BAD_REQUEST,
    HTTPStatus.CONFLICT,
    HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
)


@contextlib.asynccontextmanager
async def region_nodes(url: str, access: NodeAccess, retry_s: float) -> AsyncIterator[NodeClient]:
    """Give a client of one node or several, comma-separated; its errors become `NodeError`."""
    urls = [address.strip().rstrip("/") for address in url.split(",")]
    nodes = NodeClient(urls, access, timeout_s=ANSWER_S, retry_s=retry_s)
    nodes.open()
    try:
        yield nodes
    except ClientError as error:
        raise node_error(url, "", error) from error
    finally:
        await nodes.close()


async def groups_with_waiters(nodes: NodeClient) -> list[ConsensusGroup]:
    """Return the region's groups; each has `is_confirmed` and `waiters_unknown`."""
    answer = await nodes.ask(Request("/consensus", params={"waiters": "true"}, is_idempotent=True))
    groups: list[ConsensusGroup] = answer["groups"]
    if not groups:
        raise UnavailableError("this node is in no consensus group: ask one with consensus.enabled")
    return groups


@dataclass(slots=True)
class LoadReport:
    """What has come of a dump's keys so far. `refused` and `skipped` give the cause by key."""

    loaded: int = 0
    equal: int = 0
    differing: list[str] = field(default_factory=list)
    refused: dict[str, str] = field(default_factory=dict)
    skipped: dict[str, str] = field(default_factory=dict)


class DumpLoader:
    """Creates the keys that a region lacks. Every write expects no key, so it overwrites none.

    Such a write is safe to repeat without a session, and a large load pushes out nobody else's.

    Args:
        nodes: Of the region.
        report: Is kept up to date, so it also tells how far a failed load has come.
        on_progress: Gets the step's name, and how many of how many keys it has done.
    """

    def __init__(
        self, nodes: NodeClient, report: LoadReport, on_progress: Callable[[str, int, int], None]
    ) -> None:
        self._nodes = nodes
        self._commands = KeyCommands(nodes)
        self._report = report
        self._on_progress = on_progress
        self._leased: set[str] = set()

    async def load(self, keys: Sequence[DumpedKey], *, is_dry_run: bool) -> None:
        """Compare all keys with the region's, and then write the absent ones."""
        groups = await groups_with_waiters(self._nodes)
        self._leased = {lock["name"] for group in groups for lock in group["locks"]}
        config = await self._nodes.ask(self._commands.request("/config"))
        scopes = {space: Scope(scope) for space, scope in config["consensus"]["scopes"].items()}
        spaces = KeySpaces(scopes, config["consensus"]["groups"])
        status = await self._nodes.ask(self._commands.request("/status"))
        encrypted = status["clear_text"].keys()  # also those that only other nodes' files name
        served = {group["scope"] for group in groups}
        wanted = []
        for key in keys:
            space = key.name.partition("/")[0]
            if key.skipped_as:
                self._report.skipped[key.name] = key.skipped_as
            elif spaces.scope_of(space) is Scope.GLOBAL:
                self._report.refused[key.name] = (
                    f"{space}/ is global here, so a write could overwrite"
                )
            elif spaces.scope_of(space) not in served:
                self._report.refused[key.name] = f"{space}/ is local: ask a node of consensus.local"
            elif space in encrypted:
                self._report.refused[key.name] = f"{space}/ is encrypted here, which keys cannot be"
            else:
                wanted.append(key)
        stored = await self._stored_values(wanted)
        absent = []
        for key in wanted:
            if stored.get(key.name) is None:
                absent.append(key)
            else:
                self._note_existing(key, stored[key.name])
        fitting = await self._fitting(absent, spaces)
        if is_dry_run:
            self._report.loaded = len(fitting)
        else:
            await self._for_each("loading", fitting, self._create)

    async def _stored_values(self, keys: Sequence[DumpedKey]) -> dict[str, object]:
        stored: dict[str, object] = {}

        async def scan(prefix: str) -> None:
            async for name, content in self._commands.scan(prefix):
                stored[name] = content.value

        # A list that spans key-spaces needs the leaders of all groups, even the local one's.
        prefixes = {key.name.partition("/")[0] + "/" for key in keys}
        await for_each(sorted(prefixes), scan, _CALLS_AT_ONCE)
        return stored

    def _note_existing(self, key: DumpedKey, value: object) -> None:
        if is_same_value(value, key.value) and key.name not in self._leased:
            self._report.equal += 1
        else:
            self._report.differing.append(key.name)

    async def _fitting(self, absent: list[DumpedKey], spaces: KeySpaces) -> list[DumpedKey]:
        """Refuse all keys of a group that they would fill, because it would then refuse locks."""
        status = await self._nodes.ask(self._commands.request("/status"))
        group_of = {key.name: spaces.place(key.name).group_name for key in absent}
        excess: Counter[str] = Counter()
        for usage in status["consensus_usage"]:
            chars = sum(key.chars for key in absent if group_of[key.name] == usage["group"])
            excess[usage["group"]] = usage["used_chars"] + chars - usage["limit_chars"]
        for name, group in group_of.items():
            if excess[group] > 0:
                self._report.refused[name] = (
                    f"group {group} lacks room for {excess[group]:,} characters: "
                    "delete keys there, or load fewer lines"
                )
        return [key for key in absent if key.name not in self._report.refused]

    async def _create(self, key: DumpedKey) -> None:
        put = self._commands.request(key_path(key.name), {"value": key.value, "expected": 0})
        try:
            await self._commands.send(put)
        except ClientError as error:
            if error.reason == "Conflict":  # another writer's, or our own whose answer was lost
                self._note_existing(key, (await self._commands.get(key.name)).value)
            elif error.status in _REFUSALS:
                self._report.refused[key.name] = str(error)
            else:
                raise
        else:
            self._report.loaded += 1

    async def _for_each(
        self, step: str, keys: Sequence[DumpedKey], act: Callable[[DumpedKey], Awaitable[None]]
    ) -> None:
        numbers = itertools.count(1)

        async def work(key: DumpedKey) -> None:
            self._on_progress(step, next(numbers), len(keys))
            await act(key)

        await for_each(keys, work, _CALLS_AT_ONCE)
