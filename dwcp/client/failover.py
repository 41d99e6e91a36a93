"""Moves many consumer groups, a batch for each request, so that none takes long."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

from streams.mirror.model.group_rows import FailoverReport

POLL_S: Final = 1.0

Json = dict[str, Any]
Ask = Callable[[Json, bool], Awaitable[Json]]
"""Posts more fields to `/mirror/failover` or `/mirror/failback`; with True, as a dry run."""


class ManyGroups:
    """One command; `selection` is the node's answer to a dry run without `only`.

    Attributes:
        reports: The latest of each group that was tried.
        on_progress: Told how many groups are tried, done, and selected.
    """

    def __init__(self, ask: Ask, selection: Json, *, is_dry_run: bool) -> None:
        self.reports: dict[str, FailoverReport] = {}
        self.on_progress: Callable[[int, int, int], None] = lambda *_: None
        self._ask = ask
        self._selection = selection
        self._is_dry_run = is_dry_run
        self._names = [name for batch in selection["batches"] for name in batch]
        self._here = {*selection["here"]}
        self._rules: list[Json] = selection["rules"]

    async def run(self, deadline_s: float) -> None:
        """Try each group once, and the refused ones again until the event loop's clock says so.

        Raises:
            NodeError: The node refuses or is gone; `summary` has what was done before.
        """
        clock = asyncio.get_running_loop().time
        self._tell()
        for batch in self._selection["batches"]:
            await self._move(batch)
        while clock() < deadline_s and not all(map(self._is_done, self._names)):
            await asyncio.sleep(POLL_S)
            for batch in self._selection["batches"]:
                refused = [name for name in batch if not self._is_done(name)]
                if refused and clock() < deadline_s + POLL_S:
                    await self._move(refused)
        if self._rules and not self._is_dry_run:
            self._rules = (await self._ask({}, self._is_dry_run))["rules"]

    def summary(self) -> Json:
        """Return the outcome; in a dry run, what would be moved counts as `movable`."""
        reports = [self.reports[name] for name in self._names if name in self.reports]
        passed = [report for report in reports if self._is_done(report["name"])]
        refused = [
            {"group": name, "problems": self.reports.get(name, _NOT_TRIED)["problems"]}
            for name in self._names
            if not self._is_done(name)
        ]
        rules = [*map(self._rule, self._rules)]
        return {
            "to": self._selection["to"],
            "dry_run": self._is_dry_run,
            "ok": not refused and not any(rule["problem"] for rule in rules),
            "moved": [report["name"] for report in passed if report["moved"]],
            "movable": [report["name"] for report in passed if not report["moved"]],
            "exact": [report["name"] for report in passed if report["exact"]],
            "refused": refused,
            "already_here": sorted(self._here),
            "left_out": self._selection["left_out"],
            "rules": rules,
            "reports": reports,
        }

    async def _move(self, names: list[str]) -> None:
        answer = await self._ask({"only": names}, self._is_dry_run)
        self.reports |= {report["name"]: report for report in answer["reports"]}
        for name in answer["here"]:  # another command was faster
            self._here.add(name)
            self.reports.pop(name, None)
        self._tell()
        for name in answer["unchecked"]:  # alone, it has all the time for comparing records
            await self._move([name])

    def _is_done(self, name: str) -> bool:
        report = self.reports.get(name)
        return name in self._here if report is None else report["passes"]

    def _tell(self) -> None:
        tried = sum(name in self.reports or name in self._here for name in self._names)
        self.on_progress(tried, sum(map(self._is_done, self._names)), len(self._names))

    def _rule(self, rule: Json) -> Json:
        waiting = [n for n in rule["waits_for"] if not (self._is_dry_run and self._is_done(n))]
        problem = rule["problem"]
        if waiting and not problem:
            problem = f"{len(waiting):,} of its groups must move first"
        elif not (problem or rule["moved"] or self._is_dry_run):
            problem = _NOT_TRIED["problems"][0]
        return {key: rule[key] for key in ("rule", "name", "from", "moved")} | {"problem": problem}


_NOT_TRIED: Final = {"problems": ["the command ended before it had an answer"]}
