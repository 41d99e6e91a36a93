"""Puts the steps of a cutover in order.

Until the promotion, each round asks for the plan anew and takes the first step that is not done. So
a repeated command continues, and a producer, topic or group that appears late is not missed.
"""

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from dwcp.client.failover import POLL_S, ManyGroups
from schemas.errors import ConfigError, NodeError
from streams.mirror.cutover.journal import Step
from streams.mirror.cutover.promotion import acl_warning
from streams.mirror.offset_sync.selection import BATCH_GROUPS

NOTE_S: Final = 15.0  # between notes of what a step waits for; each is audited
REVERSED_AT_ONCE: Final = 25  # topics; each takes several round trips, and a request has 60 s
_DRY: Final = "?dry_run=true"

Json = dict[str, Any]
Post = Callable[[str, Json], Awaitable[Json]]


class Cutover:
    """One command: `prepare`, then `run`; or `abort`. They raise NodeError or ConfigError.

    Args:
        target: Posts to a node of the target region; `source` to one of the source, if any.
        fields: Those of `POST /mirror/cutover`.

    Attributes:
        result: The first plan, and what has become of it.
        on_step: Told each step, and what it waits for.
    """

    def __init__(self, target: Post, source: Post | None, fields: Json) -> None:
        self.result: Json = {}
        self.on_step: Callable[[Step, Sequence[str]], None] = lambda *_: None
        self._target = target
        self._source = source
        self._fields: Json = fields | {"begin": True}
        self._plan: Json = {}
        self._noted_s = -math.inf

    async def prepare(self) -> None:
        """Fetch the plan, and check that the source can be fenced; changes nothing."""
        await self._load()
        if self._plan["fence"]:
            try:
                await self._fence(_DRY)
            except NodeError as error:
                self.result["problems"].append(f"in {self._plan['from']}: {error}")
        if self._plan["reverse"] and self._source is None:
            self.result["notes"].append(self._not_reversed())
        self.result["ok"] = not self.result["problems"]

    async def run(self, wait_s: float) -> None:
        """Go as far as possible; `result` says whether that was the end."""
        self.result["ok"] = False
        try:
            await self._run(asyncio.get_running_loop().time() + wait_s)
        except NodeError as error:
            if not self._fields["begin"]:
                await self._end_with(error)
            raise

    async def abort(self, *, is_dry_run: bool) -> None:
        """Remove the fence, and return the groups."""
        await self._load(step=Step.ABORTING)
        await self._lift(_DRY)
        if not is_dry_run:
            await self._enter(Step.ABORTING)
            await self._lift()
            await self._enter(Step.ABORTED)
        self.result["ok"] = True

    async def _end_with(self, error: NodeError) -> None:
        """Note an error for the console, or repeat an abort that has overtaken our last request."""
        is_aborted = False
        try:
            await self._enter(self.result["step"], [str(error)])
        except NodeError:
            with contextlib.suppress(NodeError):  # the caller reports the first error
                fields = self._fields | {"step": Step.ABORTING}
                plan = await self._target("/mirror/cutover" + _DRY, fields)
                is_aborted = plan["step"] in (Step.ABORTING, Step.ABORTED)
        if is_aborted:
            await self.abort(is_dry_run=False)
            self.result["ok"] = False

    async def _lift(self, query: str = "") -> None:
        self.result["lifted"] = []
        try:
            self.result["lifted"] = await self._fence(query, lift=True)
        except NodeError as error:
            if "*" not in self._plan["ignore"]:
                raise
            self._warn([f"if there is a fence, it stays: {error}"])

    async def _load(self, **fields: Any) -> None:
        self._plan = await self._target("/mirror/cutover" + _DRY, self._fields | fields)
        names = ("from", "to", "topic", "topics", "groups", "step", "promoted")
        lists = ("fence", "grants", "problems", "notes")
        self.result = {name: self._plan[name] for name in (*names, *lists)}
        self.result |= {"reversed": False, "waiting": [], "warnings": [], "unreplicated": []}
        if self._source is None and not self._plan["is_direct"]:
            remedy = f"name a node of {self._plan['from']}: only it can change that region"
            raise ConfigError("--source-url", None, remedy)

    async def _run(self, deadline_s: float) -> None:
        clock, began_at = asyncio.get_running_loop().time, self._plan["step"]
        if began_at not in (Step.GRANT, Step.REVERSE, Step.DONE):
            await self._enter(Step.PROMOTE if self._plan["promoted"] else Step.FENCE)
            while obstacle := await self._until_promoted():
                is_over = clock() >= deadline_s
                is_new = obstacle[0] != self.result["step"] or not self.result["waiting"]
                if is_over or is_new or clock() - self._noted_s >= NOTE_S:
                    await self._enter(*obstacle)
                if is_over:
                    return
                await asyncio.sleep(POLL_S)
        if began_at not in (Step.REVERSE, Step.DONE):
            await self._enter(Step.GRANT)
        if self._plan["reverse"] and not await self._reverse():
            return
        self._fields["reverse"] = self.result["reversed"]
        await self._enter(Step.DONE)
        self.result["ok"] = not self.result["problems"]

    async def _until_promoted(self) -> tuple[Step, list[str]] | None:
        """Return the first step that has to wait, and for what."""
        plan = await self._refresh()
        if plan["problems"]:
            return self.result["step"], plan["problems"]
        if plan["fence"]:
            await self._fence()
            plan = await self._refresh()  # a transaction may have begun until now
        for step in (Step.TRANSACTIONS, Step.CONSUMERS):
            if plan[step]:
                return step, plan[step]
        promotion = {name: plan[name] for name in ("from", "to", "topic")} | {
            "only": plan["topics"]
        }
        if not plan["promoted"]:
            await self._reach(Step.DRAIN)
            if problems := (await self._target("/mirror/promote" + _DRY, promotion))["problems"]:
                return Step.DRAIN, problems
        if problems := await self._move_groups(plan["unmoved"]):
            return Step.GROUPS, problems
        await self._reach(Step.PROMOTE)
        report = await self._target("/mirror/promote", promotion)
        if not report["promoted"]:
            return Step.DRAIN, report["problems"]
        self.result["promoted"] = True
        self.result["problems"] += (f"after the promotion: {text}" for text in report["problems"])
        self._warn([*report["warnings"], *report["notes"]])
        return None

    async def _refresh(self) -> Json:
        plan = self._plan = await self._target("/mirror/cutover" + _DRY, self._fields)
        is_wider = any(plan[name] != self.result[name] for name in ("topics", "groups"))
        self.result |= {"topics": plan["topics"], "groups": plan["groups"]}
        if is_wider:  # an abort must know of them before they are changed
            await self._enter(Step.FENCE)
            return await self._refresh()  # that step returns the groups that had moved
        return plan

    async def _fence(self, query: str = "", *, lift: bool = False) -> list[Json]:
        plan = self._plan
        post = self._target if plan["is_direct"] or self._source is None else self._source
        fields = {name: plan[name] for name in ("producers", "ignore", "open", "closed")}
        fields |= {"region": plan["from"], "topics": plan["fenced" if lift else "topics"]}
        return [*(await post("/mirror/fence" + query, fields | {"lift": lift}))["acls"]]

    async def _move_groups(self, names: list[str]) -> list[str]:
        async def ask(fields: Json, _is_dry_run: object) -> Json:
            choice = {"select": "*", "from": self._plan["from"]}
            return await self._target("/mirror/failover", choice | fields)

        self._fields["moved"] = names  # an abort must know of them
        if not {*names} <= {*self._plan["moved"]}:
            await self._enter(Step.GROUPS)
        batches = [names[at : at + BATCH_GROUPS] for at in range(0, len(names), BATCH_GROUPS)]
        many = ManyGroups(ask, {"batches": batches, "here": [], "rules": []}, is_dry_run=False)
        await many.run(deadline_s=-math.inf)
        for name, report in many.reports.items():
            if report["moved"] and (count := report["may_repeat"]) != 0:
                self._warn([f"group {name} may read {count or 'some'} records again"])
            self._warn(report["warnings"] if report["moved"] else ())
        return [text for r in many.reports.values() if not r["moved"] for text in r["problems"]]

    async def _reverse(self) -> bool:
        """Return False if the cutover has to stay at this step."""
        plan = self._plan
        if self._source is None:
            self._warn([self._not_reversed()])
            return True
        if plan["promoted"] and plan["fence"]:
            await self._fence()
        fields = {"from": plan["to"], "to": plan["from"], "topic": plan["topic"]}
        refusals, held_up = [], []
        for first in range(0, len(plan["topics"]), REVERSED_AT_ONCE):
            await self._enter(Step.REVERSE)
            topics = plan["topics"][first : first + REVERSED_AT_ONCE]
            report = await self._source("/mirror/reverse", fields | {"only": topics})
            self.result["unreplicated"] += report["unreplicated"]
            refusals += report["problems"]
            held_up += report.get("held_up", ())  # 0.3.0 only warns
            self._warn([text for text in report["warnings"] if text not in held_up])
        self.result["problems"] += (
            f"{row['topic']}/{row['partition']}: {row['records']:,} records from offset "
            f"{row['from_offset']} on passed the fence, and are only in {plan['from']}"
            for row in self.result["unreplicated"]
        )
        if refusals:
            held_up += [*refusals, "see `dwcp mirror reverse --force`"]
        if held_up:
            await self._enter(Step.REVERSE, held_up)
        self.result["reversed"] = not held_up
        return not held_up

    def _not_reversed(self) -> str:
        source, target = self._plan["from"], self._plan["to"]
        return (
            f"no flow from {target} to {source} was found, so {source} is no standby: start that "
            "flow after the promotion, and repeat this command (--source-url names its node)"
        )

    def _warn(self, texts: Sequence[str]) -> None:
        settled = {*self.result["warnings"], acl_warning(self._plan["to"])}  # the grant sees to it
        self.result["warnings"] += (text for text in texts if text not in settled)

    async def _reach(self, step: Step) -> None:
        """Enter a step, unless an earlier round has got that far."""
        if [*Step].index(step) > [*Step].index(self.result["step"]):
            await self._enter(step)

    async def _enter(self, step: Step, waiting: Sequence[str] = ()) -> None:
        more = f" (and {len(waiting) - 1:,} more)" if len(waiting) > 1 else ""
        note = {
            "step": step,
            "waiting": "".join(waiting[:1]) + more,
            "groups": self._plan["groups"],
        }
        self.result |= {"step": step, "waiting": [*waiting]}
        self.on_step(step, waiting)
        self._warn((await self._target("/mirror/cutover", self._fields | note))["warnings"])
        self._fields["begin"] = False
        self._noted_s = asyncio.get_running_loop().time()
