"""A simulated guest's move through a node's routes, judged by docs/services/moving-vms.md."""

import asyncio
import json
from pathlib import Path
from random import Random
from typing import Any, Final

import aiohttp

from tests.harness.simulated.nodes.node import Node
from tests.harness.simulated.qemu import Guest, Qemu, RunState

_ENDED: Final = ("done", "failed", "cancelled")
_ANSWER_S: Final = 40.0  # a cancel waits up to 30 s for the undo
_SETTLE_S: Final = 180.0


class GuestMove:
    """A running guest, and the QEMU that waits for it. Both end with the world.

    Args:
        name: Of their monitors; each guest has its own.
        source: The node on the guest's host. Its later lives take its place.
        target: Likewise, for the waiting QEMU.
        page_s: See `Qemu`. The copy takes about eight times as long.

    Attributes:
        shown: The move as the node last showed it; None if it never did.
    """

    def __init__(self, name: str, source: Node, target: Node, page_s: float = 0.02) -> None:
        world = source.world
        self.guest = Guest(Random(f"{world.seed}/{name}"))
        self.source = Qemu(_monitor(source, name), self.guest, page_s=page_s)
        self.target = Qemu(_monitor(target, name), self.guest, is_waiting=True)
        self.shown: dict[str, Any] | None = None
        self._order = {"path": name, "to": target.region.name, "node": target.name}
        self._http = world.http
        self._url = source.url
        self._settings = dict(self.source.settings)
        self._outcomes: set[str] = set()
        world.push_async_callback(self.source.close)
        world.push_async_callback(self.target.close)

    async def start(self) -> None:
        """Order the move, once. The node may refuse it, or be down."""
        self._note(await self._ask("POST", "/moves", self._order))

    async def cancel(self) -> None:
        """Ask for its end. That may come too late."""
        if self.shown is None:
            await self.has_ended()
        if self.shown is not None:
            self._note(await self._ask("POST", "/moves/cancel", {"id": self.shown["id"]}))

    async def has_ended(self) -> bool:
        """Ask the node. After a restart, it knows only the moves that it has to finish."""
        if (listed := await self._ask("GET", "/moves")) is None:
            return False
        own = [move for move in listed["moves"] if move["path"] == self.source.path.name]
        for move in own:
            self._note(move)
        return all(move["state"] in _ENDED for move in own)

    async def judge(self) -> None:
        """Wait for the end, and raise `AssertionError` for a broken promise.

        Call it once both nodes run, and the link between them has healed.
        """
        deadline_s = asyncio.get_running_loop().time() + _SETTLE_S
        while unfinished := await self._unfinished():
            self._require(unfinished, is_kept=asyncio.get_running_loop().time() < deadline_s)
            await asyncio.sleep(0.25)
        has_arrived = self.target.state is RunState.RUNNING
        for outcome in self._outcomes:
            is_true = has_arrived == (outcome == "done")
            self._require(f"a guest runs where `{outcome}` says", is_kept=is_true)

    async def _unfinished(self) -> str | None:
        """Return a promise that is not kept yet. An undo may outlast its move."""
        has_ended = await self.has_ended()
        for violation in self.guest.violations:
            self._require(violation, is_kept=False)
        if not has_ended:
            return "a move ends"
        if not self.guest.running_in:
            return "a guest runs somewhere"
        if self.guest.running_in[0].settings != self._settings:
            return "a move restores QEMU's settings"
        if self.target.state is RunState.RUNNING and self.source.state is not RunState.ENDED:
            return "the source's QEMU ends once the guest has arrived"
        if self.target.state is RunState.PAUSED:
            return "a failure ends the QEMU that holds a copy"
        return None

    def _note(self, move: dict[str, Any] | None) -> None:
        if move is not None:
            self.shown = move
            if move["state"] in _ENDED:
                self._outcomes.add(move["state"])

    def _require(self, promise: str, *, is_kept: bool) -> None:
        states = f"the source is {self.source.state}, the target {self.target.state}"
        assert is_kept, f"{promise}: {states}; {self.shown}"

    async def _ask(self, method: str, path: str, body: object = None) -> Any:
        """Return the answer; None for a refusal or silence."""
        try:
            async with (
                asyncio.timeout(_ANSWER_S),
                self._http.request(method, self._url + path, json=body) as response,
            ):
                text = await response.text()
        except (aiohttp.ClientError, TimeoutError):
            return None
        assert response.status != 500, f"nothing crashes: {path}: {text}"
        return json.loads(text) if response.ok else None


def _monitor(node: Node, name: str) -> Path:
    node.config.move.folder.mkdir(parents=True, exist_ok=True)
    return node.config.move.folder / name
