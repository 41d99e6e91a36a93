"""Destroys the encryption keys that a subject had before its erasure.

A key's age shows only where it was made, and a rewrap copies it. So its id names that region, which
alone encrypts under it, and lists it if it is stale.
"""

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from connectors.encryption import DESTROYED, KEYS_TOPIC, Encryption
from connectors.log import Log, NewRecord
from connectors.records import records_until
from connectors.timing import wall_ms
from streams.erasure.entries import KEY_STORE, Entry, Report, Work
from streams.erasure.io.ledger import Ledger
from streams.erasure.io.regions import Regions
from streams.ownership.assignment import Member
from transport.aio.time_slices import in_time_slices

HAS_MASTER_KEY: Final = "master-key"  # a member's role
_SCANNED_AT_ONCE: Final = 500


class KeySweeper:
    """Each region lists its own stale keys, and destroys those that any region has listed.

    So no key has to wait for the mirror, and none is destroyed for a guess at its age.
    """

    def __init__(
        self, log_: Log, encryption: Encryption | None, ledger: Ledger, regions: Regions
    ) -> None:
        self._log = log_
        self._encryption = encryption
        self._ledger = ledger
        self._regions = regions
        self._own = regions.own

    async def sweep(self, entries: Sequence[Entry], members: Sequence[Member]) -> None:
        """Do what is due for some requests; raises `LogError`."""
        request_ids = [entry.id for entry in entries if self._is_due(entry)]
        if not request_ids:
            return
        await self._cut(self._ledger.current(request_ids))
        if self._encryption is not None:
            await self._destroy(self._encryption, request_ids)
        # Our word would keep a node that can read the keys from looking through them.
        elif members and not any(HAS_MASTER_KEY in member.roles for member in members):
            await self._without_master_key(self._ledger.current(request_ids))

    def _is_due(self, entry: Entry) -> bool:
        return not entry.report(self._own).has_all_keys or bool(self._due_regions(entry))

    def _due_regions(self, entry: Entry) -> set[str]:
        listed = {region for region, report in entry.reports.items() if report.has_all_keys}
        return {
            region
            for region in listed | self._regions.evicted()
            if not entry.has_swept(self._own, KEY_STORE, region)
        }

    async def _cut(self, entries: Sequence[Entry]) -> None:
        if uncut := [entry for entry in entries if entry.report(self._own).key_cut is None]:
            now_ms = wall_ms()
            report = Report(key_cut=(await self._log.end_offsets(KEYS_TOPIC))[0], key_cut_ms=now_ms)
            await self._ledger.save(entry.reporting(self._own, report) for entry in uncut)

    async def _without_master_key(self, entries: Sequence[Entry]) -> None:
        """Any key that the region's other nodes or services have made may be the subject's."""
        unlisted = [entry for entry in entries if not entry.report(self._own).has_all_keys]
        if unlisted:
            first_offset = await self._first_key_offset()
            await self._ledger.save(
                entry.reporting(self._own, Report(has_all_keys=True))
                for entry in unlisted
                if (entry.report(self._own).key_cut or 0) <= first_offset
            )
        current = self._ledger.current(entry.id for entry in entries)
        due = [(entry, regions) for entry in current if (regions := self._due_regions(entry))]
        key_ids = {kid for e, regions in due for name in regions for kid in e.report(name).key_ids}
        if key_ids:  # services may read them in a copy that the mirror no longer writes
            records = [NewRecord(kid.encode(), DESTROYED) for kid in sorted(key_ids)]
            await self._log.append(KEYS_TOPIC, 0, records)
        await self._ledger.save(self._swept(entry, regions) for entry, regions in due)

    async def _first_key_offset(self) -> int:
        """Return where the first key of our topic that is not destroyed stands, or its end."""
        starts = await self._log.start_offsets(KEYS_TOPIC)
        ends = await self._log.end_offsets(KEYS_TOPIC)
        offsets: dict[bytes | None, int] = {}
        async for _, record in records_until(self._log, KEYS_TOPIC, starts, ends):
            if record.value in (None, DESTROYED):
                offsets.pop(record.key, None)
            else:
                offsets.setdefault(record.key, record.offset)
        return min(offsets.values(), default=ends[0])

    async def _destroy(self, encryption: Encryption, request_ids: Sequence[str]) -> None:
        await encryption.catch_up()
        entries = self._ledger.current(request_ids)
        subjects = await in_time_slices(self._subjects(encryption, entries))
        # Listed first: once a key is destroyed, a restarted node cannot tell whose it was.
        await self._ledger.save(
            entry.reporting(self._own, self._listed(encryption, entry, subjects[entry.id]))
            for entry in entries
        )
        entries = self._ledger.current(request_ids)
        reports = (report for entry in entries for report in entry.reports.values())
        swept = [self._swept(entry, self._known_regions(encryption, entry)) for entry in entries]
        await encryption.destroy_keys({key_id for report in reports for key_id in report.key_ids})
        await self._ledger.save(swept)

    async def _subjects(
        self, encryption: Encryption, entries: Sequence[Entry]
    ) -> defaultdict[str, set[str]]:
        """Return, by request, its subject as the keys name it, if we have to look for any."""
        subjects: defaultdict[str, set[str]] = defaultdict(set)
        if any(map(self._unlisted_regions, entries)):
            for count, subject_hash in enumerate(encryption.subject_hashes()):
                for request_id in self._ledger.index.of_hash(subject_hash):
                    subjects[request_id].add(subject_hash)
                if count % _SCANNED_AT_ONCE == 0:
                    await asyncio.sleep(0)
        return subjects

    def _unlisted_regions(self, entry: Entry) -> set[str]:
        """Return the regions whose keys we have to list: ours, and those that never will."""
        return {
            region
            for region in {self._own, *self._regions.evicted()}
            if not entry.report(region).has_all_keys
            and not entry.has_swept(self._own, KEY_STORE, region)
        }

    def _listed(self, encryption: Encryption, entry: Entry, subjects: set[str]) -> Report:
        key_ids: set[str] = set()
        report = entry.report(self._own)
        key_cut, key_cut_s = report.key_cut or 0, report.key_cut_ms / 1_000
        for region in self._unlisted_regions(entry):
            held: set[str] = set()
            for subject_hash in subjects:
                if region == self._own:
                    held |= encryption.own_keys(subject_hash, key_cut, key_cut_s)
                else:
                    held |= encryption.copied_keys(subject_hash, region)
            # A rewrap copies other regions' keys, of which only their makers know the age.
            others = (self._regions.counted() | self._regions.evicted()) - {region}
            key_ids |= {
                kid for kid in held if not any(encryption.has_original(kid, one) for one in others)
            }
        has_all_keys = not encryption.has_unread_own_keys(key_cut)
        return Report(key_ids=frozenset(key_ids), has_all_keys=has_all_keys)

    def _known_regions(self, encryption: Encryption, entry: Entry) -> set[str]:
        """Return the due regions all of whose stale keys are listed."""
        return {
            region
            for region in self._due_regions(entry)
            if entry.report(region).has_all_keys or not encryption.has_unread_copies(region)
        }

    def _swept(self, entry: Entry, regions: set[str]) -> Entry:
        work = Work(swept=dict.fromkeys(regions, frozenset({KEY_STORE})))
        return entry.reporting(self._own, Report(), work)
