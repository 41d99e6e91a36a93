"""A node's part in the erasures of its region: it takes requests, and works until they finish."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from typing import Final

from connectors.encryption import Encryption
from connectors.records import records_until
from connectors.retries import Retries, backoff_s
from connectors.timing import Wakeup, now_s, wall_ms
from schemas.amendments import SWITCH
from schemas.errors import DwcpError, InvalidChangeError, NotYetError, WriterFencedError
from schemas.partitioning import key_space_of
from schemas.tokens import write_token
from streams import topics
from streams.consensus.agent import GroupAgent
from streams.erasure.ages import Age, History, Judge
from streams.erasure.confirmations import Confirmation, Stage, confirmations
from streams.erasure.entries import KEY_STORE, Entry, Offsets, Report, Request, Swept, Work
from streams.erasure.io.consensus_keys import has_swept, sweep_group
from streams.erasure.io.encryption_keys import KeySweeper
from streams.erasure.io.guard import FreshGuard
from streams.erasure.io.ledger import Ledger
from streams.erasure.io.partitions import SETTLE_S, PartitionSweeper
from streams.erasure.io.regions import Regions
from streams.erasure.io.spreading import Spreading
from streams.erasure.subjects import SALT_BYTES, Fingerprint
from streams.links.io.queries import Queries
from streams.monitoring.problems import Problem, ProblemKind, Severity
from streams.ownership.assignment import STATE, Member
from streams.state.partitions.owning.manager import PartitionManager
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.records.last_writes import LastWrite

REQUESTS_MAX: Final = 100_000  # that are kept; settled ones make room
OVERDUE_S: Final = 60.0
OWN_REGION_S: Final = 10.0  # that a caller waits at least for the region that it has asked
PAUSE_MAX_S: Final = 10.0
LOOK_S: Final = 60.0  # while requests are kept, but none needs work
REVIEW_S: Final = 3_600.0  # then unsettled requests are told again, and old ones forgotten
_POLL_S: Final = 0.1
_REVIEWED_AT_ONCE: Final = 200


@dataclass(frozen=True, slots=True)
class Stores:
    """Where a node holds a subject's data.

    Attributes:
        groups: Returns its members of consensus groups.
        members: Returns the region's nodes.
        end_chains: Keeps its next writes from building on documents that a sweep has dropped.
        applied: Returns how far the region's nodes that answer have applied the logs.
        settle_tables: Returns when tables add no earlier record of a subject to a partition.
    """

    node: str
    partitions: PartitionManager
    encryption: Encryption | None
    groups: Callable[[], Sequence[GroupAgent]]
    members: Callable[[], Sequence[Member]]
    end_chains: Callable[[], None]
    applied: Callable[[], Awaitable[Offsets]]
    settle_tables: Callable[[int], Awaitable[None]]


class Eraser:
    """It does nothing, and has no timer, while no request is kept.

    Args:
        keep_s: How long a settled request is kept for regions that join, and read old records.
    """

    def __init__(
        self, ledger: Ledger, regions: Regions, stores: Stores, queries: Queries, keep_s: float
    ) -> None:
        self._ledger = ledger
        self._regions = regions
        self._own = regions.own
        self._stores = stores
        self._keep_ms = keep_s * 1_000
        self._view = stores.partitions.view
        self._log = stores.partitions.context.log
        self._spreading = Spreading(ledger, regions, queries)
        self._keys = KeySweeper(self._log, stores.encryption, ledger, regions)
        self._guard = FreshGuard(stores.partitions, ledger, regions, self._spreading)
        self._pending: set[str] = set()  # may need work here
        self._unfinished: dict[str, float] = {}  # since when we know that, by request
        self._sweepers: dict[OwnedPartition, PartitionSweeper] = {}
        self._federation: object = None
        self._reviewed_s = 0.0
        self._woken = Wakeup()
        self._retries: dict[str, Retries] = {}
        stores.partitions.context.guards.append(self._guard)
        self._view.erasures.append(self._has_erased)
        ledger.listeners.append(self._on_entry)

    async def request(self, subject: str) -> str:
        """Store a request, with the subject's keys that are destroyed already, and return its id.

        Raises:
            DwcpError: It may not be stored.
        """
        if len(self._ledger.entries) >= REQUESTS_MAX:
            await self._forget(keep_ms=0)
        if len(self._ledger.entries) >= REQUESTS_MAX:
            raise NotYetError(
                f"{REQUESTS_MAX:,} erasures are unconfirmed: bring back or evict the regions "
                "that `dwcp status` names"
            )
        seen = await self._stores.applied()
        salt = min(self._ledger.index.salts, default=os.urandom(SALT_BYTES).hex())
        request = Request(
            id=os.urandom(16).hex(),
            subject=Fingerprint.of(subject, salt),
            region=self._own,
            made_ms=wall_ms(),
            seen=seen,
            key_space=Fingerprint.of(key_space_of(subject), salt).digest,
        )
        encryption = self._stores.encryption
        key_ids = encryption.destroyed_keys(subject) if encryption else ()
        reports = {self._own: Report(key_ids=frozenset(key_ids))}
        await self._ledger.save([Entry(request=request, reports=reports)])
        return request.id

    async def token(self) -> str:
        """Return a consistency token that covers our region's deletes; raises `LogError`."""
        ends = await self._log.end_offsets(topics.STATE)
        numbers = filter(ends.get, range(self._view.store.partition_count))
        return write_token({number: {self._own: ends[number]} for number in numbers})

    async def check(self, request_id: str, subject: str) -> None:
        """Raise `InvalidChangeError` unless a request for this subject is kept."""
        await self._ledger.catch_up()
        entry = self._ledger.entries.get(request_id)
        if entry is None or not entry.request.subject.is_of(subject):
            remedy = "give the `request` that POST /keys/destroy has returned for this subject"
            raise InvalidChangeError("request", request_id, remedy)

    async def confirmations(self, request_id: str, wait_s: float) -> list[Confirmation]:
        """Wait until all regions have confirmed a request, and return their stages."""
        began_s, entry = now_s(), self._ledger.entries[request_id]
        while True:
            entry = self._ledger.entries.get(request_id, entry)
            found = self._confirmations(entry)
            awaited = {c.region for c in found if c.stage is not Stage.CONFIRMED}
            limit_s = max(wait_s, OWN_REGION_S) if self._own in awaited else wait_s
            if not awaited or now_s() - began_s >= limit_s:
                return found
            await asyncio.sleep(_POLL_S)

    def problems(self) -> Iterator[Problem]:
        """Name the regions that have left a request unconfirmed for long."""
        overdue_s = now_s() - OVERDUE_S
        overdue = [name for name, since_s in self._unfinished.items() if since_s < overdue_s]
        # The oldest and the newest stand for all, which may be many.
        samples = self._ledger.current({*overdue[:1], *overdue[-1:]})
        unconfirmed = {
            one.region: one.reason
            for entry in samples
            for one in self._confirmations(entry)
            if one.stage is not Stage.CONFIRMED
        }
        for region, reason in sorted(unconfirmed.items()):
            yield Problem(
                "kafka",
                ProblemKind.ERASURE_UNCONFIRMED,
                Severity.WARNING,
                f"{region} has not confirmed an erasure (unfinished: {len(overdue):,}): {reason}",
            )

    def wake(self) -> None:
        """Look whether the regions or our share of the work have changed."""
        if self._ledger.entries:
            self._woken.set()

    async def run(self) -> None:
        """Work until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._spreading.run())
            idle_count = 0
            while True:
                if not self._ledger.entries:
                    await self._woken.wait()
                self._woken.clear()
                await self._attempt("ledger", self._round)
                idle_count = 1 if self._woken.is_set() or not self._pending else idle_count + 1
                pause_s = backoff_s(idle_count, PAUSE_MAX_S) if self._pending else LOOK_S
                await self._woken.sleep(pause_s)

    def _has_erased(self, write: LastWrite) -> bool:
        """A write of a region that has not carried out the request yet counts as erased too."""
        entity_id, (_, region, offset, _) = write.change["entity_id"], write.version
        partition = self._view.store.partition_of(entity_id)
        known = History(times_ms={(region, offset): write.time_ms})
        judge = Judge(self._ledger.of_entity(entity_id), partition, history=known)
        return judge.age(region, offset) is not Age.FRESH

    def _on_entry(self, request_id: str) -> None:
        self._pending.add(request_id)
        self._guard.follow(has_unfinished=True)
        self._spreading.tell([request_id])
        self._woken.set()

    def _confirmations(self, entry: Entry) -> list[Confirmation]:
        regions, count = self._regions, self._view.store.partition_count
        return confirmations(entry, regions.counted(), count)

    async def _attempt(self, store: str, step: Callable[[], Awaitable[None]]) -> None:
        """Take a step that the next round repeats if it fails. Health tells what stays undone."""
        if store not in self._retries:
            errors = (DwcpError, WriterFencedError)  # only the group lets a new writer open
            self._retries[store] = Retries(
                "erasure.delayed", on=errors, has_own_status=True, store=store
            )
        with self._retries[store].attempt():
            await step()

    async def _round(self) -> None:
        await self._ledger.repair()
        await self._review()
        request_ids, self._pending = self._pending, set()
        try:
            if request_ids:
                await self._work(request_ids)
        finally:
            self._note_progress(request_ids)

    async def _review(self) -> None:
        """Take up all requests again if the regions have changed, and now and then."""
        counted = self._regions.counted()
        federation = (counted, self._regions.evicted())
        if federation == self._federation and now_s() - self._reviewed_s < REVIEW_S:
            return
        await self._forget(self._keep_ms)
        self._federation, self._reviewed_s = federation, now_s()
        for count, entry in enumerate(list(self._ledger.entries.values())):
            if entry.settled_ms(counted) is None:
                self._on_entry(entry.id)
            elif not self._is_at_rest(entry):
                self._pending.add(entry.id)
            if count % _REVIEWED_AT_ONCE == 0:
                await asyncio.sleep(0)

    async def _forget(self, keep_ms: float) -> None:
        counted, oldest_ms = self._regions.counted(), wall_ms() - keep_ms
        await self._ledger.forget(
            [
                entry.id
                for entry in self._ledger.entries.values()
                if (settled_ms := entry.settled_ms(counted)) and settled_ms <= oldest_ms
            ]
        )

    async def _work(self, request_ids: set[str]) -> None:
        ledger = self._ledger
        # A former owner may have cut a partition, which a second cut would erase again.
        await ledger.catch_up()
        # Keys first, so that no write after a cut is encrypted under a key that is about to go.
        sweep_keys = partial(self._keys.sweep, ledger.current(request_ids), self._stores.members())
        await self._attempt("keys", sweep_keys)
        partitions = self._stores.partitions.active
        await ledger.catch_up()
        await self._await_detours(ledger.current(request_ids))
        entries = ledger.current(request_ids)
        cuttable = [entry for entry in entries if not self._unrouted(entry)]
        sweeps: dict[str, list[Swept]] = {}  # stored together, since each record is a whole entry

        async def sweep_partition(owned: OwnedPartition) -> None:
            if any(owned.number not in entry.report(self._own).cuts for entry in cuttable):
                await self._settle_tables(owned.number)
            if owned not in self._sweepers:
                self._sweepers[owned] = PartitionSweeper(owned, self._view, ledger, self._regions)
            for request_id, swept in (await self._sweepers[owned].sweep(cuttable)).items():
                sweeps.setdefault(request_id, []).append(swept)

        async with asyncio.TaskGroup() as tasks:
            for number, owned in partitions.items():
                sweep = partial(sweep_partition, owned)
                tasks.create_task(self._attempt(f"partition {number}", sweep))
            for agent in self._stores.groups():
                delete = partial(sweep_group, agent, ledger, entries)
                tasks.create_task(self._attempt(agent.name, delete))
        self._stores.end_chains()
        await ledger.save(e.after(self._own, sweeps[e.id]) for e in ledger.current(sweeps))
        if await self._is_stateless():
            await ledger.save(map(self._without_state, ledger.current(request_ids)))
        await ledger.save(map(self._conclusion, ledger.current(request_ids)))

    def _unrouted(self, entry: Entry) -> set[int]:
        return entry.unrouted(self._own, self._view.store.partition_count)

    async def _await_detours(self, entries: Sequence[Entry]) -> None:
        """Note which of our partitions can pass no earlier write on to another any more."""
        awaited = {number for entry in entries for number in self._unrouted(entry)}
        rerouted: set[int] = set()

        async def settle(owned: OwnedPartition) -> None:
            try:
                async with asyncio.timeout(SETTLE_S):
                    await owned.settle_detours()
            except TimeoutError:
                text = "has an open transaction, or changes to reroute"
                raise NotYetError(f"partition {owned.number} {text}") from None
            rerouted.add(owned.number)

        async with asyncio.TaskGroup() as tasks:
            for number, owned in self._stores.partitions.active.items():
                if number in awaited:
                    tasks.create_task(self._attempt(f"detour {number}", partial(settle, owned)))
        work = Work(rerouted=frozenset(rerouted))
        waiting = (entry for entry in entries if rerouted & self._unrouted(entry))
        await self._ledger.save(entry.reporting(self._own, Report(), work) for entry in waiting)

    async def _settle_tables(self, partition: int) -> None:
        try:
            async with asyncio.timeout(SETTLE_S):
                await self._stores.settle_tables(partition)
        except TimeoutError:
            raise NotYetError(
                f"partition {partition} is still committing rows of a table"
            ) from None

    async def _is_stateless(self) -> bool:
        """Tell whether no node holds state, and none would find any."""
        members = self._stores.members()
        if not members or any(STATE in member.roles for member in members):
            return False
        for topic in (topics.REPLICA, topics.SNAPSHOTS):
            if any((await self._log.end_offsets(topic)).values()):
                return False
        starts = await self._log.start_offsets(topics.STATE)
        ends = await self._log.end_offsets(topics.STATE)
        async with aclosing(records_until(self._log, topics.STATE, starts, ends)) as records:
            async for _, record in records:
                if record.value != SWITCH:
                    return False
        return True

    def _without_state(self, entry: Entry) -> Entry:
        partitions = frozenset(range(self._view.store.partition_count))
        work = Work(swept=dict.fromkeys({self._own, *self._coverable(entry)}, partitions))
        return entry.reporting(self._own, Report(cuts=dict.fromkeys(partitions, 0)), work)

    def _coverable(self, entry: Entry) -> set[str]:
        carried_out = {name for name, report in entry.reports.items() if report.is_carried_out}
        return carried_out | self._regions.evicted()

    def _has_swept_groups(self, entry: Entry) -> bool:
        return all(has_swept(agent, entry, self._own) for agent in self._stores.groups())

    def _conclusion(self, entry: Entry) -> Entry:
        """Return what follows for our region from the work of its nodes."""
        stores = {KEY_STORE, *range(self._view.store.partition_count)}
        report, work = entry.report(self._own), entry.work
        covers = report.covers | {name for name, swept in work.swept.items() if swept >= stores}
        nodes = work.nodes | ({self._stores.node} if self._has_swept_groups(entry) else set())
        members = {member.node for member in self._stores.members()}
        is_carried_out = bool(members) and members <= nodes and self._own in covers
        news = Report(covers=covers, is_carried_out=is_carried_out)
        if not report.finished_ms and entry.is_finished(self._regions.counted()):
            news = Report(finished_ms=wall_ms())
        return entry.reporting(self._own, news, Work(nodes=nodes))

    def _is_at_rest(self, entry: Entry) -> bool:
        """Tell whether nothing is left to do here until another region reports."""
        report = entry.report(self._own)
        is_covered = report.is_carried_out and report.covers >= self._coverable(entry)
        is_noted = report.finished_ms or not entry.is_finished(self._regions.counted())
        is_swept = self._has_swept_groups(entry) and not entry.work.damaged
        return is_covered and bool(is_noted) and is_swept

    def _note_progress(self, request_ids: set[str]) -> None:
        counted = self._regions.counted()
        for request_id in sorted(request_ids):
            entry = self._ledger.entries.get(request_id)
            if entry is not None and not self._is_at_rest(entry):
                self._pending.add(request_id)
            if entry is None or entry.is_finished(counted):
                self._unfinished.pop(request_id, None)
            else:
                self._unfinished.setdefault(request_id, now_s())
        has_unfinished = bool(self._unfinished or self._pending)
        self._guard.follow(has_unfinished=has_unfinished)
        kept = self._stores.partitions.active.values() if has_unfinished else ()
        self._sweepers = {owned: self._sweepers[owned] for owned in kept if owned in self._sweepers}
