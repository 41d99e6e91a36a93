"""Closes the segments of quiet topics, so that Kafka removes replaced keys and forgotten requests.

One record after the last replacement is enough. What is due follows from the topics alone, so any
node can write it, also after a restart and without a master key.

Only the mirror may write to a copy. A copy that was late can have its source's closing record in
its open segment, so its region asks the source for another.
"""

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import Final, NoReturn

from connectors.encryption import DESTROYED, KEYS_TOPIC
from connectors.log import LogRecord, NewRecord, TopicDescription
from connectors.records import records_until
from connectors.retries import Retries
from connectors.timing import wall_ms
from schemas.errors import LogError
from streams.cleanup_times import Described, segment_s
from streams.erasure.io import ledger
from streams.erasure.io.regions import Regions
from streams.erasure.replacements import ReplacedRecords
from streams.links.io.queries import Json, Queries
from streams.links.query_kind import QueryKind, Reveals
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView
from streams.topics import SETTINGS

QUERY: Final = QueryKind("close-key-segment", Reveals.NOTHING_RESTRICTED)
LOOK_S: Final = 10.0
ANSWER_S: Final = 5.0
# Every release takes these for the removal of something that it does not know.
_CLOSES_KEYS: Final = NewRecord(b"end-of-segment", DESTROYED)
_CLOSES_SETTINGS: Final = NewRecord(SettingPrefix.END_OF_SEGMENT.encode(), None)


class SegmentCloser:
    """Watches the region's `dwcp.settings`, its `dwcp.keys`, and its copies of other regions'."""

    def __init__(self, settings: SettingsView, regions: Regions, queries: Queries) -> None:
        self._log = settings.log
        self._regions = regions
        self._queries = queries
        self._key_readings: dict[str, ReplacedRecords] = {}  # by topic
        self._reset_settings()
        # Health names a lost Kafka or region by itself, and a search names the keys that remain.
        self._retries = Retries("segment.not_closed", has_own_status=True)
        settings.subscribe_records("", self._take_setting, self._reset_settings)
        queries.handlers[QUERY] = self._answer

    async def run(self) -> NoReturn:
        """Work until cancelled."""
        while True:
            await asyncio.sleep(LOOK_S)
            sources = self._sources()
            try:
                # Kafka would log a denial for each copy that we have no permission to ask about.
                existing = {SETTINGS, KEYS_TOPIC, *sources} & {*await self._log.list_topics()}
                described = await self._log.inspect_topics(sorted(existing))
            except LogError as error:
                self._retries.note_failure(error)
                continue
            for topic in self._key_readings.keys() - described.keys():
                del self._key_readings[topic]
            look = partial(self._look, sources, described)
            await self._retries.attempt_each("topic", described, look)

    def _reset_settings(self) -> None:
        self._settings_reading = ReplacedRecords("", ledger.PREFIX.encode())

    def _take_setting(self, record: LogRecord) -> None:
        self._settings_reading.take(record, 0)

    def _sources(self) -> dict[str, str]:
        """Return the region of each copy of a `dwcp.keys` that we may have."""
        regions = self._regions
        others = sorted((regions.counted() | regions.evicted()) - {regions.own})
        return {f"{region}.{KEYS_TOPIC}": region for region in others}

    async def _look(
        self, sources: Mapping[str, str], described: Mapping[str, Described], topic: str
    ) -> None:
        source = sources.get(topic)
        if topic == SETTINGS:
            reading, closing_record = self._settings_reading, _CLOSES_SETTINGS
        else:
            reading = await self._read_keys(topic, described[topic], is_copy=source is not None)
            closing_record = _CLOSES_KEYS
        now_ms = wall_ms()
        if not reading.needs_closing(now_ms, segment_s(described[topic]) * 1_000):
            return
        if source is None or source in self._regions.evicted():
            await self._log.append(topic, 0, [closing_record])
        else:
            await self._queries.ask(source, QUERY, {}, ANSWER_S)
        reading.note_closing(now_ms)

    async def _read_keys(
        self, topic: str, described: Described, *, is_copy: bool
    ) -> ReplacedRecords:
        """Continue the reading of a key topic, or begin anew if that has lost records."""
        topic_id = described.info.topic_id if isinstance(described, TopicDescription) else ""
        end = (await self._log.end_offsets(topic))[0]
        reading = self._key_readings.get(topic)
        if reading is None or reading.topic_id != topic_id or end < reading.next_offset:
            reading = self._key_readings[topic] = ReplacedRecords(topic_id, b"")
        if reading.next_offset < end:
            start = max(reading.next_offset, (await self._log.start_offsets(topic))[0])
            appended_by_ms = wall_ms() if is_copy else 0
            async for _, record in records_until(self._log, topic, {0: start}, {0: end}):
                reading.take(record, appended_by_ms)
                reading.next_offset = record.offset + 1  # taken twice, it would replace itself
            reading.next_offset = end
        return reading

    async def _answer(self, _peer: str, _query: Json) -> Json:
        await self._log.append(KEYS_TOPIC, 0, [_CLOSES_KEYS])
        return {}
