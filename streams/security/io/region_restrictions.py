"""Binds a node to the strictest of the restrictions that its region's nodes have announced.

They are stored in `dwcp.settings`. A node whose file restricts nothing stores nothing.

The restrictions of a table's input become rules for its key-spaces here. So every way out of the
region, and every region that forwards the rows, treats them like those of a file.
"""

import asyncio
from collections.abc import Callable, Collection
from typing import NoReturn

import structlog

from connectors.log import LogRecord, TopicDescription
from connectors.retries import Retries
from connectors.timing import now_s
from schemas.errors import LogError, UnknownPartitionError
from streams.ownership.assignment import Member
from streams.security.announcements import (
    PREFIX,
    Announcement,
    Unreadable,
    covers,
    read_announcement,
    strictest_of,
    surplus,
)
from streams.security.copy_notices import CopyNotices
from streams.security.gate import Restrictions
from streams.security.io.lease import NOTICE_S, Lease
from streams.security.io.notices import post_notices, read_notices, withdraw_notices
from streams.security.io.table_marks import TableMarks
from streams.security.residency import Residency
from streams.settings_topic import SettingsView, key_of
from streams.topics import SETTINGS, TABLES

log = structlog.get_logger(__name__)


class RegionRestrictions:
    """One node's view of its region's announcements.

    Args:
        own: What this node announces.
        view: The region's settings.
        tables: The inputs whose restrictions bind rows.
        derive: Adds the rules of those rows, and the key-spaces that other regions encrypt.

    Attributes:
        announced: The strictest of all.
        residency: That, and what is derived from it; for every way out of the region.
        lease: Says whether `residency` is recent enough to send by.
        members: Of the node's consumer group; none until it has joined.
    """

    def __init__(
        self,
        own: Announcement,
        view: SettingsView,
        tables: TableMarks,
        derive: Callable[[Restrictions, CopyNotices], Restrictions],
    ) -> None:
        self.own = own
        self.announced = own.restrictions
        self.residency = Residency.of(own.restrictions)
        self.tables = tables
        self._derive = derive
        self.lease = Lease(self.residency, self._read)
        self.members: Collection[Member] = ()
        self._view = view
        self._stored: dict[str, Announcement] = {}
        self._lost: dict[str, Announcement] = {}  # damaged, or gone without a tombstone
        self._unreadable: dict[str, Unreadable] = {}  # damaged before this node read them
        self._earlier: list[Announcement] = []  # found at the start; some may be replaced
        self._heard_s = 0.0
        self._rows_heard_s: dict[str, float] = {}  # by table
        self._is_outdated = False
        self._is_topic_closed = False
        self._settled = asyncio.Event()
        self._settled.set()
        self._changed = asyncio.Event()
        view.subscribe_records(PREFIX, self._on_record, self._on_reset)
        view.listeners.append(self._on_told)

    @property
    def announcements(self) -> list[Announcement]:
        """All that bind the region, the oldest first."""
        announced = {**self._unreadable, **self._lost, **self._stored}
        if self._restricts:
            announced.setdefault(self.own.key, self.own)
        return [*announced.values()]

    @property
    def is_settled(self) -> bool:
        """False while a node that this one may replace still binds it more strictly."""
        return self._settled.is_set()

    async def announce(self) -> None:
        """Read the other nodes' restrictions, and store ours."""
        await self._view.load()
        former = [*self._stored.values()]
        namesakes = [one for one in former if one.has_namesake and one.node == self.own.node]
        if any(map(self.own.shares_place, namesakes)):
            self.own = self.own.model_copy(update={"has_namesake": True})
        self._earlier = [one for one in former if one.key != self.own.key]
        staying = [one for one in self.announcements if not self._would_replace(one)]
        if strictest_of(staying) != self.announced:
            self._settled.clear()  # what it withheld until it has joined would be missed for good
        await Retries("residency.not_announced").until_done(self._store_missing)
        heard = strictest_of(one for one in self._stored.values() if one.is_heard)
        if not covers(heard, self.own.restrictions):
            self._heard_s = now_s() + NOTICE_S

    async def until_heard(self) -> None:
        """Wait until every node obeys what `announce` has stored, or sends nothing."""
        if (left_s := self._heard_s - now_s()) > 0:
            await asyncio.sleep(left_s)
        self.own = self.own.model_copy(update={"is_heard": True})
        self._changed.set()

    def mark_tables(self, topics: Collection[str]) -> None:
        """Bind the rows that some tables have already. `run` stores the marks that are missing."""
        self.tables.add(topics)
        self.bind()

    async def before_rows(self, topic: str) -> None:
        """Return when every node obeys the rules of an input's records that were read by now.

        Raises:
            LogError: The settings cannot be read or written.
        """
        await self._view.catch_up()  # a copy's rule is stored just before its records
        self.tables.add([topic])
        await self.tables.save()
        if (left_s := self._rows_heard_s.get(topic, 0.0) - now_s()) > 0:
            await asyncio.sleep(left_s)

    def assign(self, members: Collection[Member]) -> None:
        """Follow a rebalance of the node's consumer group."""
        self.members = members
        self._changed.set()

    async def run(self) -> NoReturn:
        """Retire the nodes that this one replaces, and store again what is lost."""
        retries = Retries("residency.not_announced")
        while True:
            await self._changed.wait()
            self._changed.clear()
            await retries.until_done(self._reconcile)

    async def retire(self, announcements: Collection[Announcement]) -> None:
        """End these announcements; raises LogError. A node that still runs repeats its own."""
        await withdraw_notices(self._view.log, announcements)
        await self._view.delete([PREFIX + announcement.key for announcement in announcements])
        for announcement in announcements:
            log.info("residency.retired", node=announcement.node, url=announcement.url)

    @property
    def _restricts(self) -> bool:
        return self.own.restrictions != Restrictions()

    def _would_replace(self, announcement: Announcement) -> bool:
        return announcement in self._earlier and self.own.replaces(announcement, ())

    async def _read(self) -> None:
        await self._settled.wait()
        # A read of a closed topic takes long to fail.
        if self._is_topic_closed and await self._is_informed_without_topic():
            return
        try:
            await self._view.catch_up()
        except LogError:
            if not await self._is_informed_without_topic():
                raise
        else:
            self._follow_copy_notices({})

    async def _is_informed_without_topic(self) -> bool:
        """Tell whether it is deleted or has no leader, and we have missed no announcement."""
        kafka = self._view.log
        topic = (await kafka.inspect_topics([SETTINGS])).get(SETTINGS)
        if isinstance(topic, TopicDescription):
            self._is_topic_closed = bool(topic.leaderless)
        else:
            self._is_topic_closed = topic is None or isinstance(topic, UnknownPartitionError)
        if not self._is_topic_closed:
            return False
        notices = await read_notices(kafka)
        self._follow_copy_notices(notices.copies)
        return not notices.tell_of_others(self.announcements, self.tables.topics)

    async def _reconcile(self) -> None:
        namesakes = [member for member in self.members if member.node == self.own.node]
        if len(namesakes) > 1 and not self.own.has_namesake:
            self._earlier += [self.own] if self._restricts else []
            self.own = self.own.model_copy(update={"has_namesake": True})
        await self._store_missing()
        await self.tables.save()
        if self.members and self._earlier:
            replaced = [one for one in self._earlier if self.own.replaces(one, self.members)]
            await self.retire([*replaced, *surplus(self._earlier, self.members)])
            self._earlier = []
            self._settled.set()

    async def _store_missing(self) -> None:
        missing = [*self._lost.values()]
        stored = self._stored.get(self.own.key)
        if self._restricts and (stored is None or stored.is_heard < self.own.is_heard):
            missing.append(self.own)
        await post_notices(self._view.log, [one for one in missing if one.key not in self._stored])
        await self._view.save({PREFIX + one.key: one.model_dump(mode="json") for one in missing})

    def _on_reset(self) -> None:
        self._lost |= self._stored
        self._stored = {}
        self._is_outdated = True

    def _on_record(self, record: LogRecord) -> None:
        key = key_of(record).removeprefix(PREFIX)
        announcement = read_announcement(key, record.value)
        lost = self._lost.pop(key, None)
        self._unreadable.pop(key, None)
        if announcement is None:
            self._stored.pop(key, None)
        elif not isinstance(announcement, Unreadable):
            self._stored[key] = announcement
        elif intact := self._stored.pop(key, lost):  # a key stands for one content
            self._lost[key] = intact
        elif key != self.own.key:
            self._unreadable[key] = announcement
        self._is_outdated = True

    def _on_told(self) -> None:
        if self._is_outdated:
            self._is_outdated = False
            self._changed.set()
            self.announced = strictest_of(self.announcements)
        self.bind()  # also if only a mark, an inherited rule or the directory has changed

    def _follow_copy_notices(self, notices: CopyNotices) -> None:
        if notices != self.residency.copy_notices:
            self.residency.copy_notices = notices
            self.bind()

    def bind(self) -> None:
        """Derive `residency` again, because something that it follows from may have changed."""
        before = self.residency.restrictions
        after = self._derive(self.announced, self.residency.copy_notices)
        for topic in self.tables.topics:
            regions = after.key_spaces.get(TABLES + topic)  # the stricter of its two
            if regions not in (None, before.key_spaces.get(TABLES + topic)):
                self._rows_heard_s[topic] = now_s() + NOTICE_S
        if self.tables.unsaved:
            self._changed.set()
        self.residency.bind(after)
