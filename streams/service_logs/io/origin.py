"""Decides whether this region may write a log, and to which targets."""

import contextlib
from collections.abc import Collection

from schemas.errors import DwcpError, InvalidChangeError
from streams.mirror.rules.topic_gate import Use
from streams.service_logs.epochs import Epoch
from streams.service_logs.errors import (
    NotOptedInError,
    NotOriginError,
    RegionUnreachableError,
    SecondLogError,
)
from streams.service_logs.io import appends
from streams.service_logs.io.catalog import topic_of
from streams.service_logs.io.member import Member
from streams.service_logs.io.replicas import Replicas
from streams.service_logs.io.stored_log import StoredLog
from streams.service_logs.membership import LogMembership, Survey
from streams.service_logs.promotion import promote_command
from streams.service_logs.records import Mark, OptIn


class Origin:
    """The writing end of logs."""

    def __init__(self, member: Member, replicas: Replicas) -> None:
        self._member = member
        self._replicas = replicas
        self._catalog = member.catalog
        self._settings = member.catalog.settings
        self._region = member.catalog.region

    async def choose(self, name: str, regions: Collection[str] | None) -> list[str]:
        """Check the regions of an append. None means the log's targets, or else all regions."""
        topic = topic_of(name)
        if not self._settings.targets(name):
            await self._settings.catch_up()
        federation = self._member.federation
        members = self._settings.membership(name).members - {self._region, *federation.evicted()}
        named_peers = [region for region in regions or () if region in federation.unanswered]
        others = [*dict.fromkeys([*federation.others(), *sorted(members), *named_peers])]
        gate = self._catalog.gate
        refusals = {region: gate.refusal(topic, region, Use.MIRROR) for region in others}
        if regions is None and members:
            regions = [region for region in members if not refusals[region]]
        elif regions is None:
            named = self._settings.targets(name)
            regions = [region for region in others if region in named or not named]
        for region in regions:
            if region not in others:
                remedy = f"the other regions are: {', '.join(others) or 'none'}"
                raise InvalidChangeError("regions", region, remedy)
            if refusals[region]:
                raise InvalidChangeError("regions", region, refusals[region])
        return sorted(set(regions))

    async def open(self, name: str, regions: Collection[str], *, opts_in: bool) -> StoredLog:
        """Return the topic to append to; raises LogConflictError if this region must not."""
        stored = await self._own(name)
        if opts_in and not (stored and (stored.history.epoch or stored.history.halt)):
            stored = await self._opt_in(name, regions)
        self._check_origin(name)
        if not self._settings.targets(name):
            await self._settings.make_explicit([name])
        stored = stored or await self._catalog.create(name)
        is_empty = stored.history.index.is_empty
        await self._settings.renew_targets(name, regions, stored.topic_id, is_empty=is_empty)
        epoch = stored.history.epoch
        if epoch and not self._settings.membership(name).members.issuperset(regions):
            await self._ask_all(name, regions, LogMembership())
            await self._enlist(name, epoch, regions)
        return stored

    async def check(self, name: str, regions: Collection[str], *, opts_in: bool) -> Epoch:
        """Raise what `open` would, or return the epoch that an append would be in."""
        stored = await self._own(name)
        if stored is not None:
            await stored.refresh()
        epoch = stored.history.epoch if stored else Epoch()
        if opts_in and not epoch and not (stored and stored.history.halt):
            return await self._check_opt_in(name, {*regions, *self._settings.targets(name)})
        self._check_origin(name)
        if epoch and not self._settings.membership(name).members.issuperset(regions):
            await self._ask_all(name, regions, LogMembership())
        return epoch

    async def open_with_failover(self, name: str, feature: str) -> StoredLog:
        """As `open`, for a feature that a log must have opted in to."""
        stored = await self._own(name)
        self._check_origin(name)
        if stored is not None and not stored.history.epoch:
            await stored.refresh()
        if stored is None or not stored.history.epoch:
            raise NotOptedInError(feature)
        return stored

    async def opt_in_halted(self, name: str, *, is_dry_run: bool) -> tuple[Epoch, Survey]:
        """Give a halted log its first epoch, without a record, so that it can be taken over.

        A silent target learns of the epoch when it returns.
        """
        regions = self._settings.targets(name)
        survey = await self._ask_all(name, regions, LogMembership(), is_forced=True)
        epoch = await self._first_epoch(name, survey)
        if not is_dry_run:
            await self._enlist(name, epoch, regions, is_forced=True)
        return epoch, survey

    async def _own(self, name: str) -> StoredLog | None:
        """Kafka is asked only if the standing reader does not show a log that may be written."""
        catalog = self._catalog
        stored = catalog.own(name)
        if not (stored and stored.is_following and stored.is_loaded) or self._other_epoch(name):
            await self._settings.catch_up()
            await catalog.list_topics()
            if stored := catalog.own(name):
                await stored.refresh()
            else:
                with contextlib.suppress(DwcpError):  # a damaged copy says nothing about failover
                    await catalog.refresh(name)
        if stored is not None:
            stored.check_whole()
            if stored.history.epoch:
                await self._replicas.hear_of_takeovers(stored)
        return stored

    def _other_epoch(self, name: str) -> Epoch | None:
        """Return the latest epoch, unless this region's topic has it or there is none."""
        catalog = self._catalog
        own = catalog.own(name)
        if own is not None and own.history.epoch:
            return catalog.successor(name, own.history)
        epoch = self._settings.membership(name).epoch
        if own is None and (copy := catalog.latest(name)):
            epoch = max(epoch, copy.history.epoch)
        return None if not epoch or (own and catalog.epoch_of(own) == epoch) else epoch

    def _check_origin(self, name: str) -> None:
        if epoch := self._other_epoch(name):
            raise self._not_origin(name, epoch)
        if own := self._catalog.own(name):
            own.check_complete()

    def _not_origin(self, name: str, epoch: Epoch) -> NotOriginError:
        promote = promote_command(name, self._region)
        if epoch.origin == self._region:
            return NotOriginError(f"{epoch} is unfinished or its topic is lost: repeat {promote}")
        return NotOriginError(
            f"{epoch.origin} writes {name!r} since epoch {epoch.number}: append there, "
            f"or take the log over with {promote}"
        )

    async def _check_opt_in(self, name: str, regions: Collection[str]) -> Epoch:
        copy = self._catalog.latest(name)
        if copy is not None and copy.origin != self._region:
            self._check_origin(name)
        return await self._first_epoch(name, await self._ask_all(name, regions, LogMembership()))

    async def _first_epoch(self, name: str, survey: Survey) -> Epoch:
        epoch = survey.membership.epoch
        own = self._catalog.own(name)
        if own is not None:
            await own.refresh()  # another node may have opted in during the survey
        is_copied = any(copy.has_opt_in for copy in survey.copies)
        own_epoch = own and (own.history.epoch if is_copied else self._catalog.epoch_of(own))
        if survey.copies and own_epoch != epoch:
            await self._settings.merge(name, survey.membership, self._region)
            raise self._not_origin(name, epoch)
        if epoch.origin != self._region:
            epoch = Epoch(epoch.number + 1, self._region)
        return epoch

    async def _opt_in(self, name: str, regions: Collection[str]) -> StoredLog:
        regions = {*regions, *self._settings.targets(name)}
        epoch = await self._check_opt_in(name, regions)
        await self._settings.make_explicit([name])
        stored = await self._catalog.create(name)
        await self._enlist(name, epoch, regions)
        if not stored.history.epoch:
            await appends.write(stored, stored.history, OptIn(epoch))
            await appends.write(stored, stored.history, Mark())
        return stored

    async def _enlist(
        self, name: str, epoch: Epoch, regions: Collection[str], *, is_forced: bool = False
    ) -> None:
        """Every member learns of a target before it can confirm, so no takeover overlooks it."""
        told = self._settings.as_origin(name, epoch, [self._region, *regions])
        survey = await self._ask_all(name, regions, told, is_forced=is_forced)
        known = survey.membership.merge(told)
        await self._settings.merge(name, known, self._region)
        if known.epoch > epoch:
            raise self._not_origin(name, known.epoch)

    async def _ask_all(
        self, name: str, regions: Collection[str], told: LogMembership, *, is_forced: bool = False
    ) -> Survey:
        survey = await self._member.survey(name, regions, told, is_stored_here=False)
        for region, holding in survey.holdings.items():
            if holding.has_plain_log and region != self._region:
                raise SecondLogError(
                    f"{region} writes a log {name!r} too: delete {topic_of(name)} there, "
                    "or choose another name"
                )
        if is_forced:
            return survey
        for region, reason in survey.unreachable.items():
            remedy = "Wait for it, or evict it if it is gone for good"
            if region in self._member.federation.unanswered:
                remedy = f"{region} has never answered: check its address, or name other `regions`"
            raise RegionUnreachableError(
                f"all targets must answer to opt in or add one, and {region} does not: {reason}"
                f". {remedy}"
            )
        return survey
