"""Asks target regions to mirror a service log, and learns what they hold of it.

A target adds the mirror rule itself. It confirms entries by a checksum of what it reads from its
own Kafka, so a mirror topic with a gap never counts.
"""

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Callable, Collection
from typing import Any, Final

from connectors.log import Log
from schemas.errors import InvalidChangeError, LogError
from streams.mirror.mirror import Mirror
from streams.mirror.protocol.queries import Json, Queries
from streams.mirror.rules.rule import Rule
from streams.service_logs.io.catalog import LOGS_MAX, LogCatalog, topic_of
from streams.settings_topic import follow_settings, load_settings, save_setting
from streams.topics import SERVICE_LOGS

TARGETS: Final = "service-log/"  # of keys in dwcp.settings: `<log>/<region>`
QUERY: Final = "service-log"
ANSWER_S: Final = 5.0
RETRY_S: Final = 2.0
POLL_S_MIN: Final = 0.02
POLL_S_MAX: Final = 0.5


class Replicator:
    """Both ends of the replication; `accepts` says whether peers may send logs here unasked."""

    def __init__(
        self,
        region: str,
        log_: Log,
        mirror: Mirror,
        queries: Queries,
        others: Callable[[], list[str]],
        *,
        accepts: bool = True,
    ) -> None:
        self.catalog = LogCatalog(region, log_, lambda: mirror.replication_factor)
        self._region = region
        self._log = log_
        self._mirror = mirror
        self._others = others
        self._accepts = accepts
        self._subscribed: defaultdict[str, dict[str, bool]] = defaultdict(dict)  # by log, region
        self._is_loaded = False
        self._queries = queries
        self._queries.handlers[QUERY] = self._answer

    async def run(self) -> None:
        """Ask each new target until it has subscribed, also after a restart or a cut."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(follow_settings(self._log, TARGETS, self._on_setting, lambda: None))
            while True:
                await asyncio.sleep(RETRY_S)
                pending = [
                    self._subscribe(name, region)
                    for name, regions in self._subscribed.items()
                    for region, is_subscribed in regions.items()
                    if not is_subscribed
                ]
                await asyncio.gather(*pending)

    async def targets(self, name: str) -> list[str]:
        """Return the regions that appends to a log have named."""
        if not self._is_loaded or name not in self._subscribed:
            await load_settings(self._log, TARGETS, self._on_setting)
            self._is_loaded = True
        return sorted(self._subscribed.get(name, ()))

    async def choose(self, name: str, regions: Collection[str] | None) -> list[str]:
        """Check the regions of an append. None means the log's targets, or else all regions."""
        others = self._others()
        if regions is None:
            named = await self.targets(name)
            regions = [region for region in others if region in named or not named]
        for region in regions:
            if region not in others:
                remedy = f"the other regions are: {', '.join(others) or 'none'}"
                raise InvalidChangeError("regions", region, remedy)
            if refusal := self._mirror.settings.residency.refusal(topic_of(name), region):
                raise InvalidChangeError("regions", region, refusal)
        return sorted(set(regions))

    async def add_targets(self, name: str, regions: Collection[str]) -> None:
        """Record durably that these regions are to get a log."""
        for region in set(regions).difference(await self.targets(name)):
            await self._save(name, region, is_subscribed=False)

    async def wait(
        self,
        name: str,
        entry: tuple[int, int | None],
        regions: list[str],
        count: int,
        wait_s: float,
    ) -> dict[str, str]:
        """Wait until `count` regions hold the log up to an entry, given by index and checksum.

        Returns:
            The regions that have not confirmed it, each with the reason.
        """
        index, checksum = entry
        pending = dict.fromkeys(regions, "it has not answered")

        async def poll(region: str) -> None:
            pause_s = POLL_S_MIN
            while True:
                reply = await self.ask(name, region, index, subscribe=True)
                if checksum is not None and reply["checksum"] == checksum:
                    del pending[region]
                    return
                pending[region] = reply["reason"] or (
                    f"it holds entries up to {reply['last_index']}"
                    if reply["checksum"] is None
                    else f"it holds other entries up to {index}"
                )
                await asyncio.sleep(pause_s)
                pause_s = min(POLL_S_MAX, 1.5 * pause_s)

        polls = {asyncio.create_task(poll(region)) for region in regions}
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    while len(regions) - len(pending) < count:
                        done, polls = await asyncio.wait(polls, return_when="FIRST_COMPLETED")
                        await asyncio.gather(*done)
        finally:
            for task in polls:
                task.cancel()
        return pending

    async def ask(self, name: str, region: str, index: int, *, subscribe: bool = False) -> Json:
        """Return a target's `last_index`, its `checksum` up to an entry, and any `reason`."""
        query = {"log": name, "index": index, "subscribe": subscribe}
        try:
            return await self._queries.ask(region, QUERY, query, ANSWER_S)
        except LogError as error:
            return {"has_rule": False, "last_index": None, "checksum": None, "reason": str(error)}

    async def _subscribe(self, name: str, region: str) -> None:
        if (await self.ask(name, region, 0, subscribe=True))["has_rule"]:
            with contextlib.suppress(LogError):  # the next round asks again
                await self._save(name, region, is_subscribed=True)

    async def _save(self, name: str, region: str, *, is_subscribed: bool) -> None:
        await save_setting(self._log, f"{TARGETS}{name}/{region}", is_subscribed)
        self._subscribed[name][region] = is_subscribed

    def _on_setting(self, key: str, value: Any) -> None:
        name, region = key.split("/")
        self._subscribed[name][region] = bool(value)

    async def _answer(self, origin: str, query: Json) -> Json:
        topic = topic_of(query["log"])
        refusal = await self._ensure_rule(origin, topic, may_add=query["subscribe"])
        reply: Json = {"has_rule": not refusal, "last_index": 0, "checksum": None}
        stored = (await self.catalog.logs()).get((origin, query["log"]))
        if stored is not None:
            await stored.refresh()
            reply["last_index"] = stored.index.last_index
            reply["checksum"] = stored.index.checksum(query["index"])
        if refusal or (reply["checksum"] is not None and reply["last_index"] == query["index"]):
            return reply | {"reason": refusal}
        troubles = (
            row["reason"] or f"its mirror is {row['state']}"
            for row in self._mirror.to_json()
            if (row["from"], row["topic"]) == (origin, topic) and row["state"] != "up"
        )
        return reply | {"reason": next(troubles, "")}

    async def _ensure_rule(self, origin: str, topic: str, *, may_add: bool) -> str:
        """Return why the topic is not mirrored here; empty if it is."""
        mirrored = [rule.topic for rule in self._mirror.rules.of(origin)]
        if topic in mirrored:
            return ""
        remedy = f"run `dwcp mirror add {topic} --from {origin} --to {self._region}`"
        if not self._accepts:
            return f"consensus.accept_logs is false there: {remedy}"
        if not may_add or sum(name.startswith(SERVICE_LOGS) for name in mirrored) >= LOGS_MAX:
            return f"it does not mirror the log: {remedy}"
        await self._mirror.rule_store.save([Rule(origin, topic, priority="control")])
        return ""
