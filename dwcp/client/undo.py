"""Asks a node for an undo, and sums up its lines."""

import bisect
import contextlib
from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from dwcp.client.http import NodeAccess, connected
from dwcp.client.shared import Request
from schemas.errors import NodeError
from schemas.levels import STATE_HISTORY

ACTIONS: Final = ("change", "bring_back", "delete")
EXAMPLES_MAX: Final = 3
LEFT_MAX: Final = 100_000


class UndoSummary:
    """What an undo has done, or would do.

    Attributes:
        times: The answer's first line.
        examples: The first ids, by action.
        left: The lines of up to `LEFT_MAX` entities that stay wholly or in part.
    """

    def __init__(self, *, is_dry_run: bool) -> None:
        self.is_dry_run = is_dry_run
        self.times: dict[str, Any] = {}
        self.counts = Counter[str]()
        self.examples: dict[str, list[str]] = {action: [] for action in ACTIONS}
        self.left_count = 0
        self._doubtful: list[dict[str, Any]] = []
        self._harmless: list[dict[str, Any]] = []

    @property
    def write_count(self) -> int:
        """The entities that it writes."""
        return sum(self.counts[action] for action in ACTIONS)

    @property
    def needs_attention(self) -> bool:
        """Whether something was left that may still hold bad writes."""
        return bool(self._doubtful)

    @property
    def left(self) -> list[dict[str, Any]]:
        """See the class; those that need attention come first."""
        return [*self._doubtful, *self._harmless][:LEFT_MAX]

    def add(self, line: dict[str, Any]) -> None:
        """Take an entity's line."""
        self.counts[line["action"]] += 1
        if (examples := self.examples.get(line["action"])) is not None:
            bisect.insort(examples, line["entity"])
            del examples[EXAMPLES_MAX:]
        if "left" in line:
            self.left_count += 1
            kept = self._doubtful if line["needs_attention"] else self._harmless
            if len(kept) < LEFT_MAX:
                kept.append(line)

    def to_json(self) -> dict[str, Any]:
        """Return it as `--json` prints it."""
        return {
            **{name: self.times[name] for name in ("to", "planned", "is_resumed")},
            **{action: self.counts[action] for action in ACTIONS},
            "examples": self.examples,
            "left_count": self.left_count,
            "left": self.left,
        }


async def ask_undo(
    url: str,
    body: dict[str, Any],
    access: NodeAccess,
    on_progress: Callable[[int, int], None],
    *,
    is_dry_run: bool,
) -> UndoSummary:
    """Post to `/undo`, and tell how many of all partitions are done; raises `NodeError`."""
    params = {"dry_run": "true"} if is_dry_run else {}
    request = Request("/undo", body, params, level=STATE_HISTORY.level)
    summary, done_count = UndoSummary(is_dry_run=is_dry_run), 0
    try:
        async with (
            connected(url, request.path, access) as node,
            contextlib.aclosing(node.lines(request)) as lines,
        ):
            async for line in lines:
                if "entity" in line:
                    summary.add(line)
                    continue
                summary.times = summary.times or line
                done_count += "partition" in line
                on_progress(done_count, summary.times["partition_count"])
    except NodeError as error:
        if is_dry_run or not summary.times:
            raise
        text = f"the undo is not finished, so run the same command again: {error}"
        raise NodeError(text, may_be_done=True) from error
    return summary
