"""Searches the state topics and mirrored topics of all regions for a subject's readable data."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from connectors.log import Log
from connectors.records import records_until
from schemas.errors import LogError
from schemas.partitioning import key_space_of
from streams.clear_text.remains import OWN_TOPICS, is_readable
from streams.links.io.queries import Json, Queries
from streams.mirror.mirror import Mirror
from streams.security.residency import is_merged

QUERY: Final = "remains"
REPLY_S: Final = 10.0  # for another region's answer, after its time to search


class RemainsSearch:
    """Each region reads its own Kafka; only topic names, offsets and counts cross a link."""

    def __init__(
        self,
        region: str,
        log_: Log,
        mirror: Mirror,
        queries: Queries,
        path_to: Callable[[str], Sequence[str]] = lambda _: (),
    ) -> None:
        self._region = region
        self._log = log_
        self._mirror = mirror
        self._queries = queries
        self._path_to = path_to
        queries.handlers[QUERY] = self._answer

    async def search(self, subject: str, regions: list[str], search_s: float) -> Json:
        """Return what is `readable` here and in other regions, and what is `unsearched`."""
        query = {"subject": subject, "search_s": search_s}
        # A region that residency keeps the key-space from must not learn the subject's id either.
        others = [name for name in regions if self._may_learn(name, subject)]
        replies = await asyncio.gather(
            self._answer(self._region, query), *(self._ask(region, query) for region in others)
        )
        return {
            kind: [row for reply in replies for row in reply[kind]]
            for kind in ("readable", "unsearched")
        }

    def _may_learn(self, region: str, subject: str) -> bool:
        return key_space_of(subject) not in self._mirror.settings.residency.kept_from(region)

    async def _ask(self, region: str, query: Json) -> Json:
        reason = "the route to it passes a region that residency.key_spaces excludes"
        if all(self._may_learn(hop, query["subject"]) for hop in self._path_to(region)):
            try:
                return await self._queries.ask(region, QUERY, query, query["search_s"] + REPLY_S)
            except LogError as error:
                reason = str(error)
        return {"readable": [], "unsearched": [{"region": region, "topic": None, "reason": reason}]}

    async def _answer(self, _peer: str, query: Json) -> Json:
        deadline_s = asyncio.get_running_loop().time() + query["search_s"]
        readable: dict[tuple[str, int], Json] = {}
        unsearched = []
        for topic in await self._topics():
            try:
                async with asyncio.timeout_at(deadline_s):
                    await self._search_topic(query["subject"], topic, readable)
            except (LogError, TimeoutError) as error:
                reason = str(error) or f"not finished in {query['search_s']:g} s: raise --search-s"
                unsearched.append({"region": self._region, "topic": topic, "reason": reason})
        return {"readable": list(readable.values()), "unsearched": unsearched}

    async def _topics(self) -> list[str]:
        rows = self._mirror.to_json() + self._mirror.status.expected_rows()
        mirrored = {row["topic" if row["from"] == self._region else "target"] for row in rows}
        prefixes = tuple(f"{region}." for region in self._mirror.regions)  # also of removed rules
        existing = sorted(await self._log.list_topics())
        others = (t for t in existing if t in mirrored or t.startswith(prefixes) or is_merged(t))
        own = await self._log.inspect_topics([*OWN_TOPICS])  # a region may never have had state
        return [*own, *others]

    async def _search_topic(
        self, subject: str, topic: str, readable: dict[tuple[str, int], Json]
    ) -> None:
        starts, ends = await self._log.start_offsets(topic), await self._log.end_offsets(topic)
        async for partition, record in records_until(self._log, topic, starts, ends):
            if is_readable(subject, topic, record.key or b"", record.value or b""):
                place = {"region": self._region, "topic": topic, "partition": partition}
                row = readable.setdefault((topic, partition), place | {"records": 0})
                row["records"] += 1
                row["last_offset"] = record.offset
