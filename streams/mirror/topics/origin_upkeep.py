"""Keeps inherited rules in line with the topics that exist, whether or not a rule fills them.

A copy that an earlier release has made has no stored rule. It is found by its mark. A promotion
removes that, and so does a loss of `dwcp.settings`, so the positions are searched once, too.
"""

import asyncio
import contextlib
from collections.abc import Callable, Collection, Iterable
from typing import Final, NamedTuple, NoReturn

from connectors.log import Log, TopicDescription
from connectors.retries import Retries
from connectors.timing import ROUND_ERRORS, now_s
from connectors.topic_ids import NO_TOPIC_ID, may_be_same
from schemas.errors import LogError
from streams import topics
from streams.mirror.model.origin_rules import OriginKey
from streams.mirror.positions.reader import SlotReader
from streams.mirror.positions.records import is_position_key, read_positions, sources_of
from streams.mirror.topics.mark_store import MarkStore
from streams.mirror.topics.origin_store import guessed
from streams.settings_keys import SettingPrefix

SEARCHED: Final = SettingPrefix.MIRROR_ORIGINS
LOOK_S: Final = 5.0
HIDDEN_RETRY_S: Final = 600.0  # Kafka logs each question about a topic that we may not describe
_SEARCHED_NAME: Final = "searched"


class _Trace(NamedTuple):
    """A source topic was copied to the topic with an id."""

    source: str
    topic: str
    copy_id: str


class OriginUpkeep:
    """For one node. `is_leader` tells whether it does the work that one node can do for all."""

    def __init__(self, log_: Log, marks: MarkStore, is_leader: Callable[[], bool]) -> None:
        self._log = log_
        self._marks = marks
        self._store = marks.origins
        self._is_leader = is_leader
        self._searched = marks.view.table(SEARCHED)
        self._has_searched = False  # and the settings do not say so yet
        self._searching = asyncio.Lock()
        self._tried: set[OriginKey] = set()  # marks that have been looked at
        self._outdated: set[OriginKey] = set()  # at the last look
        self._hidden_until_s: dict[str, float] = {}

    async def load(self) -> None:
        """Return when all copies have their rules, so that topics may be served."""
        await self._marks.view.load()
        await Retries("mirror.topics_unknown", on=ROUND_ERRORS).until_done(self._adopt)

    async def run(self) -> NoReturn:
        """Run until cancelled."""
        await Retries("mirror.topics_unknown", on=ROUND_ERRORS).repeat(self._look, LOOK_S)

    async def _look(self) -> None:
        await self._adopt()
        if self._is_leader() or self._store.rules.unsaved:
            await self._store.save_news()
        if self._has_searched:
            await self._marks.save({SEARCHED + _SEARCHED_NAME: True})
            self._has_searched = False
        if self._is_leader():
            await self._forget_deleted()

    async def _adopt(self) -> None:
        async with self._searching:
            is_searched = self._has_searched or bool(self._searched)
            marked = {key for key in self._marked() if self._store.rules.get(key) is None}
            traces = set() if is_searched else await self._traces()
            if traces or marked - self._tried:
                await self._give_rules(marked - self._tried, traces)
            self._tried = marked
            self._has_searched |= not is_searched

    def _marked(self) -> Iterable[OriginKey]:
        for copy, source_ref, mark in self._marks.marks.items():
            if mark.target_id:
                yield OriginKey(copy, mark.target_id, *source_ref)

    async def _traces(self) -> set[_Trace]:
        if topics.MIRROR not in await self._log.list_topics():
            return set()
        records = await SlotReader(self._log, is_position_key).read()
        return {
            _Trace(source, topic, position.target_id)
            for source in sources_of(records)
            for (topic, _), position in read_positions(source, records)[0].items()
        }

    async def _give_rules(self, marked: Collection[OriginKey], traces: Collection[_Trace]) -> None:
        keys = {*marked, *self._likely_keys(traces)}
        listed = await self._log.list_topics()
        names = {key.copy for key in keys}.intersection(listed)
        ids = await self._log.topic_ids(sorted(names)) if names else {}
        found_ids = {*ids.values()}
        if unfound := [trace for trace in traces if trace.copy_id not in found_ids]:
            with contextlib.suppress(LogError):  # a stranger's topic must not hold up all others
                ids |= await self._log.topic_ids(listed)  # a name from --as may have been lost
            copies = {topic_id: name for name, topic_id in ids.items() if topic_id != NO_TOPIC_ID}
            for source, topic, copy_id in unfound:
                if copy_id in copies:
                    keys.add(OriginKey(copies[copy_id], copy_id, source, topic))
        federation = self._store.federation()
        for copy, copy_id, source, topic in sorted(keys):
            if may_be_same(copy_id, ids.get(copy, "")):
                rules = (rule.following(federation) for rule in guessed(source, topic, federation))
                self._store.rules.adopt(copy, ids[copy], rules)

    def _likely_keys(self, traces: Collection[_Trace]) -> Iterable[OriginKey]:
        """Yield the names that the copies may have. Before Kafka 2.8, no id confirms one."""
        rules = self._marks.rules
        renamed = {source_ref: copy for copy, source_ref in rules.renamed.items()}
        for source, topic, copy_id in traces:
            copies = [f"{source}.{topic}", renamed.get((source, topic), "")]
            if copy_id != NO_TOPIC_ID or f"{source}/{topic}" in rules.same_named:
                copies.append(topic)
            yield from (OriginKey(copy, copy_id, source, topic) for copy in copies if copy)

    async def _forget_deleted(self) -> None:
        """Two looks must agree, because a broker may not have heard of a new topic yet."""
        tables = self._store.tables.topics  # their rows outlive the copy
        keys = [key for key in self._store.rules if key.copy not in tables]
        ids = await self._present_ids({key.copy for key in keys}) if keys else {}
        outdated = {
            key for key in keys if key.copy in ids and not may_be_same(key.copy_id, ids[key.copy])
        }
        await self._store.forget(outdated & self._outdated)
        self._outdated = outdated

    async def _present_ids(self, names: Collection[str]) -> dict[str, str]:
        """Return an empty id for a topic that is gone, and none for one that Kafka hides."""
        listed = {*await self._log.list_topics()}.intersection(names)
        ids = await self._log.topic_ids(sorted(listed)) if listed else {}
        hidden = {name: time_s for name, time_s in self._hidden_until_s.items() if time_s > now_s()}
        unlisted = sorted({*names} - listed - hidden.keys())
        descriptions = await self._log.inspect_topics(unlisted) if unlisted else {}
        for name in unlisted:
            description = descriptions.get(name)
            if isinstance(description, LogError):
                hidden[name] = now_s() + HIDDEN_RETRY_S
            elif not isinstance(description, TopicDescription):
                ids[name] = ""
        self._hidden_until_s = hidden
        return ids
