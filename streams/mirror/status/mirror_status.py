"""Assembles the rows of one node: of the topics that it mirrors, and of those that it serves."""

import math
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

from connectors.log import Log
from connectors.timing import now_s
from streams.federation.departures import Departures
from streams.mirror.model.copy_status import LastKnown, SilentSource
from streams.mirror.model.late_writes import PromotedPartition
from streams.mirror.model.topic_rows import LeftOutTopic, TopicRow
from streams.mirror.source.peer_lags import PeerLags
from streams.mirror.status import absent_regions, rows
from streams.mirror.status.outlook import MirrorOutlook
from streams.mirror.target.partition_status import last_known
from streams.mirror.target.task import MirrorTask


class MirrorStatus:
    """`tasks` is live, by source region; `peers` returns all regions that may mirror from ours.

    Args:
        departures: Returns the regions that an operator has taken out.
    """

    def __init__(
        self,
        region: str,
        log_: Log,
        tasks: Mapping[str, MirrorTask],
        lags: PeerLags,
        peers: Callable[[], Collection[str]],
        departures: Callable[[], Departures],
    ) -> None:
        self.outlook = MirrorOutlook(region, log_, self._lagging_rows)
        self.departures = departures
        self._region = region
        self._tasks = tasks
        self._lags = lags
        self._peers = peers

    def own_rows(self) -> list[TopicRow]:
        """Return the status of this node's partitions, by topic."""
        region, result = self._region, []
        for source, task in sorted(self._tasks.items()):
            result += rows.topic_rows(source, region, task.copier.statuses(), "target")
            result += rows.missing_rows(task, region) + rows.rule_rows(task, region)
        for peer in sorted(self._peers()):
            result += rows.topic_rows(region, peer, self._lags.statuses(peer), "source")
        return [self._with_mode(self.outlook.annotated(row)) for row in self._shown(result)]

    def expected_rows(self) -> list[TopicRow]:
        """Return what to show for partitions that no node reports; see `joined_rows`."""
        region, result = self._region, []
        for source, task in self._tasks.items():
            result += rows.topic_rows(source, region, rows.unreported(task), "target")
        for peer in sorted(self._peers()):
            result += rows.topic_rows(region, peer, self._lags.unreported(peer), "source")
        return [*map(self._with_mode, self._shown(result))]

    def silent_sources(self) -> dict[str, SilentSource]:
        """Return those whose brokers answer on no route. A missing link is not listed."""
        silences = ((source, _silence(task)) for source, task in sorted(self._tasks.items()))
        return {source: silence for source, silence in silences if silence is not None}

    def last_known(self, source: str) -> list[LastKnown | None]:
        """Return it for each of this node's partitions of a source; of promoted ones, if known."""
        partitions = self._tasks[source].partitions.values() if source in self._tasks else ()
        found = ((last_known(one, now_s()), one.topic.rule) for one in partitions)
        return [known for known, rule in found if known or not rule.promoted]

    def promoted_from(self, source: str) -> list[PromotedPartition]:
        """Return the partitions of a source that this region has promoted."""
        return [*_promoted(self._tasks[source])] if source in self._tasks else []

    def promoted_by_peers(self) -> dict[str, list[PromotedPartition]]:
        """Return our partitions that other regions have promoted, by region."""
        by_peer = ((peer, self._lags.promoted(peer)) for peer in sorted(self._peers()))
        return {peer: partitions for peer, partitions in by_peer if partitions}

    def left_out(self) -> list[LeftOutTopic]:
        """Return the topics of other regions that patterns skip only because of their names."""
        tasks = self._tasks.values()
        return [row for task in tasks for row in rows.left_out_rows(task, self._region)]

    def _shown(self, topics: Iterable[TopicRow]) -> Iterator[TopicRow]:
        departures = self.departures()
        for row in topics:
            shown: TopicRow | None = row
            if departure := departures.get(row["to"]):
                shown = absent_regions.at_source(row, departure)
            elif departure := departures.get(row["from"]):
                task = self._tasks[row["from"]]
                # A cluster in `mirror.sources` is read whether or not its region is a member.
                if task.source not in task.context.settings.flows:
                    shown = absent_regions.at_target(row, departure, task.context.rules)
            if shown is not None:
                yield shown

    def _with_mode(self, row: TopicRow) -> TopicRow:
        """Say whether a topic is written in transactions; only its target knows."""
        if row["side"] != "target":
            return row
        rules, names = self._tasks[row["from"]].context.rules, (row["from"], row["topic"])
        rule = rules.find(*names) or rules.rule_of(*names)
        return row if rule is None else row | {"transactions": rule.transactions}

    def _lagging_rows(self) -> list[TopicRow]:
        region, result = self._region, []
        for source, task in self._tasks.items():
            if names := task.copier.lagging_topics:
                result += rows.topic_rows(source, region, task.copier.statuses(names), "target")
        for peer in sorted(self._peers()):
            if names := self._lags.lagging_topics(peer):
                result += rows.topic_rows(region, peer, self._lags.statuses(peer, names), "source")
        return list(self._shown(result))


def _promoted(task: MirrorTask) -> Iterator[PromotedPartition]:
    for name, topic in task.topics.items():
        for number in range(topic.source.info.partition_count) if topic.rule.promoted else ():
            if (partition := task.partitions.get((name, number))) is None:
                yield PromotedPartition(name)
            else:
                lag_records = task.copier.status_of(partition.tp).lag_records
                yield PromotedPartition(name, lag_records, partition.late_writes.is_recent(now_s()))
    for name, stored in task.stored.topics.items():
        if (rule := task.stored.rule_of(name)) and rule.promoted:
            yield from [PromotedPartition(name)] * stored.partition_count


def _silence(task: MirrorTask) -> SilentSource | None:
    upstreams = task.router.upstreams
    noticed_s = [one.silent_since_s for one in upstreams if one.silent_since_s is not None]
    if not upstreams or len(noticed_s) < len(upstreams):
        return None
    error = upstreams[0].kafka_error
    if task.listing is None:
        return SilentSource(error, None)
    # Partitions are asked about more often than topics are listed.
    reported_s = (one.last_sound[1] for one in task.partitions.values() if one.last_sound)
    heard_s = min(max(noticed_s), max(reported_s, default=math.inf))
    return SilentSource(error, now_s() - heard_s)
