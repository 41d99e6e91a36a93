"""A request to erase, and what the regions have done about it. Pure.

Any two copies of an entry can be joined, in any order and any number of times.
"""

import operator
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, NamedTuple, Self, TypeVar

from pydantic import BaseModel, ConfigDict

from streams.erasure.subjects import Fingerprint, Hex

KEY_STORE: Final = -1
"""Stands for the encryption keys, where the other stores are partitions."""

Offsets = Mapping[str, Mapping[int, int]]
"""By region and partition."""

_K = TypeVar("_K")
_V = TypeVar("_V")


class _Value(BaseModel):
    model_config = ConfigDict(frozen=True, defer_build=True)


class Request(_Value):
    """What an operator has asked for.

    Attributes:
        region: Where it was made.
        made_ms: When, by that node's clock. It never makes a write stale by itself.
        seen: How far that region had applied the logs before. No cut can be earlier. A region's
            part is dropped once its cuts replace it.
        key_space: The digest of the subject's, with the same salt. It finds the subject's table.
    """

    id: Hex
    subject: Fingerprint
    region: str
    made_ms: int
    seen: Offsets = {}
    key_space: str = ""

    def is_in(self, key_space: str) -> bool:
        """Tell whether its subject is in a key-space."""
        return Fingerprint(self.subject.salt, self.key_space).is_of(key_space)

    def without_seen(self, regions: Collection[str]) -> Self:
        """Return it without the offsets of some regions."""
        seen = {region: offsets for region, offsets in self.seen.items() if region not in regions}
        return self if len(seen) == len(self.seen) else self.model_copy(update={"seen": seen})


class Deleted(NamedTuple):
    """How many of a subject's consensus keys were deleted. One with a lease counts as a lock."""

    keys: int = 0
    locks: int = 0

    def join(self, other: "Deleted") -> "Deleted":
        """Return the higher counts: a sweep that continues another finds only the rest."""
        return Deleted(max(self.keys, other.keys), max(self.locks, other.locks))


class Report(_Value):
    """What one region has done.

    Attributes:
        cuts: By partition, the offset from which its writes are fresh.
        cut_ms: The time of its last cut, by the broker that stamps its writes.
        key_cut: As `cuts`, for its `dwcp.keys`.
        key_cut_ms: The time of that cut.
        late_ms: The time of its last stale write or scrub, if that is after the request; else 0.
        key_ids: The encryption keys that it has found to be stale.
        has_all_keys: They include all of its own.
        groups: The consensus groups from which it has deleted the subject's keys.
        deleted: By group, what it deletes there. A report that 0.7.0 has stored lacks it.
        is_carried_out: It has been through all of its stores, on all of its nodes.
        covers: The regions of which it holds nothing stale.
        finished_ms: When it saw that every region covers all; 0 until then.
    """

    cuts: Mapping[int, int] = {}
    cut_ms: int = 0
    key_cut: int | None = None
    key_cut_ms: int = 0
    late_ms: int = 0
    key_ids: frozenset[str] = frozenset()
    has_all_keys: bool = False
    groups: frozenset[str] = frozenset()
    deleted: Mapping[str, Deleted] = {}
    is_carried_out: bool = False
    covers: frozenset[str] = frozenset()
    finished_ms: int = 0

    def deleted_total(self) -> Deleted | None:
        """Return the sum of the groups that are done; None if one was not counted."""
        if not self.groups <= self.deleted.keys():
            return None
        counts = [self.deleted[group] for group in self.groups]
        return Deleted(sum(count.keys for count in counts), sum(count.locks for count in counts))

    def join(self, other: "Report") -> "Report":
        """Return what both know. Of two cuts the earlier counts: writers may rely on it."""
        if self == other:
            return self
        key_cuts = [cut for cut in (self.key_cut, other.key_cut) if cut is not None]
        return Report(
            cuts=_joined(self.cuts, other.cuts, min),
            cut_ms=max(self.cut_ms, other.cut_ms),
            key_cut=min(key_cuts, default=None),
            key_cut_ms=min(filter(None, (self.key_cut_ms, other.key_cut_ms)), default=0),
            late_ms=max(self.late_ms, other.late_ms),
            key_ids=self.key_ids | other.key_ids,
            has_all_keys=self.has_all_keys or other.has_all_keys,
            groups=self.groups | other.groups,
            deleted=_joined(self.deleted, other.deleted, Deleted.join),
            is_carried_out=self.is_carried_out or other.is_carried_out,
            covers=self.covers | other.covers,
            finished_ms=max(self.finished_ms, other.finished_ms),
        )


class Work(_Value):
    """How far our own nodes are, until our report sums that up. It stays in the region.

    Attributes:
        swept: By region, the stores that hold nothing stale of it.
        nodes: Those whose consensus groups are all done.
        rerouted: The partitions whose misplaced changes from before the request have their copies.
        losses: By partition, how often our log has lost records, and so perhaps scrubs.
        mended_losses: Likewise, how many of those a sweep has followed.
    """

    swept: Mapping[str, frozenset[int]] = {}
    nodes: frozenset[str] = frozenset()
    rerouted: frozenset[int] = frozenset()
    losses: Mapping[int, int] = {}
    mended_losses: Mapping[int, int] = {}

    @property
    def damaged(self) -> set[int]:
        """The partitions that have to be swept again."""
        return {n for n, count in self.losses.items() if count > self.mended_losses.get(n, 0)}

    def join(self, other: "Work", report: Report) -> "Work":
        """Return what both know, and our report does not say yet."""
        swept = _joined(self.swept, other.swept, operator.or_)
        return Work(
            swept={region: swept[region] for region in swept.keys() - report.covers},
            nodes=frozenset() if report.is_carried_out else self.nodes | other.nodes,
            rerouted=frozenset() if report.cuts else self.rerouted | other.rerouted,
            losses=_joined(self.losses, other.losses, max),
            mended_losses=_joined(self.mended_losses, other.mended_losses, max),
        )


class Swept(NamedTuple):
    """What one sweep of a partition has done for a request.

    Attributes:
        cut: None unless it was the first.
        regions: Those of which the partition now holds nothing stale.
        cut_ms: See `Report`; `late_ms` too.
        loss_count: That of `Work.losses` when it began.
    """

    partition: int
    cut: int | None
    regions: Collection[str]
    cut_ms: int = 0
    late_ms: int = 0
    loss_count: int = 0


_NO_REPORT: Final = Report.model_construct()
_NO_WORK: Final = Work.model_construct()


class Entry(_Value):
    """A request, with the reports of the regions that have begun on it.

    Attributes:
        rewinds: From where logs that have lost records since the request use their offsets again.
    """

    request: Request
    reports: Mapping[str, Report] = {}
    rewinds: Offsets = {}
    work: Work = _NO_WORK

    @property
    def id(self) -> str:
        """That of its request."""
        return self.request.id

    @property
    def was_finished(self) -> bool:
        """Whether some region has seen it finished, among the regions of that time."""
        return any(report.finished_ms for report in self.reports.values())

    def was_finished_by(self, time_ms: int) -> bool:
        """Tell whether every stale write, and all that removed those, is from before a time."""
        reports = self.reports.values()
        times_ms = (max(report.finished_ms, report.cut_ms, report.late_ms) for report in reports)
        return self.was_finished and max(times_ms) < time_ms

    def report(self, region: str) -> Report:
        """Return a region's report, which is empty until one is known."""
        return self.reports.get(region, _NO_REPORT)

    def join(self, other: "Entry", own_region: str) -> "Entry":
        """Return what both copies know."""
        reports = _joined(self.reports, other.reports, Report.join)
        work = self.work.join(other.work, reports.get(own_region, _NO_REPORT))
        rewinds = _joined(self.rewinds, other.rewinds, lambda a, b: _joined(a, b, min))
        carried_out = {region for region, report in reports.items() if report.is_carried_out}
        request = self.request.without_seen(carried_out)
        return Entry(request=request, reports=reports, rewinds=rewinds, work=work)

    def reporting(self, region: str, report: Report, work: Work = _NO_WORK) -> "Entry":
        """Return news about this request, to be joined with what is known."""
        return Entry(request=self.request, reports={region: report}, work=work)

    def unrouted(self, own_region: str, partition_count: int) -> set[int]:
        """Return the partitions that keep all of ours from being cut."""
        if self.report(own_region).cuts:
            return set()
        return set(range(partition_count)) - self.work.rerouted

    def after(self, own_region: str, sweeps: Collection[Swept]) -> "Entry":
        """Return the news of some sweeps."""
        cuts = {sweep.partition: sweep.cut for sweep in sweeps if sweep.cut is not None}
        swept = {
            region: frozenset(sweep.partition for sweep in sweeps if region in sweep.regions)
            for region in {region for sweep in sweeps for region in sweep.regions}
        }
        report = Report(
            cuts=cuts,
            cut_ms=max((sweep.cut_ms for sweep in sweeps), default=0),
            late_ms=max((sweep.late_ms for sweep in sweeps), default=0),
        )
        mended = {sweep.partition: sweep.loss_count for sweep in sweeps if sweep.loss_count}
        return self.reporting(own_region, report, Work(swept=swept, mended_losses=mended))

    def after_loss(self, own_region: str, partition: int, ends: Mapping[str, int]) -> "Entry":
        """Return the news that some regions' logs go on from these offsets, with other records."""
        reports = {
            region: Report(cuts={partition: end})
            for region, end in ends.items()
            if self.report(region).cuts.get(partition, 0) > end
        }
        rewinds = {region: {partition: end} for region, end in ends.items()}
        loss_count = self.work.losses.get(partition, 0) + 1
        work = Work(losses={partition: loss_count}) if own_region in ends else _NO_WORK
        return Entry(request=self.request, reports=reports, rewinds=rewinds, work=work)

    def has_swept(self, own_region: str, store: int, region: str) -> bool:
        """Tell whether one of our stores holds nothing stale of a region."""
        if store in self.work.damaged:
            return False
        return region in self.report(own_region).covers or store in self.work.swept.get(region, ())

    def is_finished(self, regions: Collection[str]) -> bool:
        """Tell whether all these regions have carried it out, and cover each other."""
        reports = map(self.report, regions)
        return all(
            report.is_carried_out and report.covers.issuperset(regions) for report in reports
        )

    def settled_ms(self, regions: Collection[str]) -> int | None:
        """Return when the last of these regions saw it finished; None if one has not."""
        times_ms = [self.report(region).finished_ms for region in regions]
        return max(times_ms) if all(times_ms) and self.is_finished(regions) else None

    def to_json(self) -> dict[str, Any]:
        """Return it as it is stored."""
        return self.model_dump(mode="json", exclude_defaults=True)

    def to_shared_json(self) -> dict[str, Any]:
        """Return it as other regions get it."""
        return self.model_dump(mode="json", exclude_defaults=True, exclude={"work"})

    @classmethod
    def from_shared_json(cls, shared: Mapping[str, Any]) -> Self:
        """Read another region's copy; raises `ValueError` or `LookupError`."""
        reports, rewinds = shared.get("reports", {}), shared.get("rewinds", {})
        return cls(request=shared["request"], reports=reports, rewinds=rewinds)


def _joined(
    ours: Mapping[_K, _V], theirs: Mapping[_K, _V], join: Callable[[_V, _V], _V]
) -> dict[_K, _V]:
    shared = {key: join(value, theirs[key]) for key, value in ours.items() if key in theirs}
    return {**ours, **theirs, **shared}
