"""Random sequences that move a same-named topic between the regions, as planned or in a disaster.

Each move promotes the mirror topic, takes the group along, and mirrors the other way. Nothing here
damages a topic, so no status excuses a difference: only what `reverse` listed may be missing.
"""

import contextlib
from functools import partial

from tests.harness.faults.kafka_proxy import Action, Api
from tests.harness.oracles.mirror import require, values_of
from tests.harness.polling import PATIENCE_S, eventually, polls
from tests.harness.waiting import wait_until
from tests.soak.mirror_faults.cases import promote
from tests.soak.mirror_faults.sequences import Sequence

STEP_COUNT = 7
WEIGHTS = {
    "write": 2,
    "write_transaction": 2,
    "grow": 1,
    "consume": 4,
    "move_group": 1,
    "switch": 2,
    "force_in_flight": 2,
    "force_unreplicated": 1,
    "restore": 1,
}
OUTAGE_SHARE = 0.3
PRODUCE_FAULTS = {"slow": Action.DELAY, "lost": Action.CUT, "unanswered": Action.CUT_RESPONSE}
# A stalled Produce holds up all topics of its node, and so other sequences: keep most short.
SHORT_STALL_S, LONG_STALL_S = 1.5, 7


class CutoverSequence(Sequence):
    """`oracle.source` is the region that takes the writes at the moment."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.ever_read = set()
        self.abandoned = set()  # by a forced `reverse`, which says that groups pass over them
        self.is_rereading = False
        self.have_promoted = set()

    def check(self):
        try:
            self.oracle.until_equal()
        finally:  # of two broken promises, this one is the more telling
            self.oracle.check_order()

    def consume(self):
        super().consume()
        self.ever_read |= self._split(*self.home)[0]

    def move_group(self):
        # A move is refused while the group is behind its old position, or has yet to read records
        # that stayed behind in its region.
        if self.is_rereading or self._split(*self.home)[1] & self.oracle.optional:
            self._consume_all()
        super().move_group()

    def switch(self):
        """The planned move of docs/cutover.md."""
        if self.home[0] is self.oracle.source:
            self.move_group()
        with self._produce_fault(self.oracle.target, "promote") as until_struck:
            self.write()
            until_struck()
            report = promote(self.oracle.target, self.topic)
            self._write_after_promotion()
        require(not (missing := self.oracle.unreplicated()), f"left {missing} behind: {report}")
        self.have_promoted.add(self.oracle.target)
        self.outcomes["promotions_planned"] += 1
        self._reverse(report)

    def force_in_flight(self):
        self.check()
        group = self._split(*self.home)
        with self._produce_fault(
            self.oracle.target, "forced_promote", is_sure=True
        ) as until_struck:
            self.write()
            until_struck()
            report = self._force_promotion()
        self._force_group(*group)
        self.outcomes["promotions_forced_in_flight"] += 1
        self._reverse(report)

    def force_unreplicated(self):
        self.check()
        self.oracle.target.mirror("pause", self.topic)
        self.write()
        self.consume()
        group = self._split(*self.home)
        report = self._force_promotion()
        self._force_group(*group)
        self.outcomes["promotions_forced_behind"] += 1
        self._reverse(report)

    def restore(self):
        """The source loses the topic, and gets it back from its standby."""
        self.check()
        lost, standby = self.oracle.source, self.oracle.target
        group = self._split(*self.home)
        lost.kafka.delete(self.topic)
        if is_recreated := self.random.random() < 0.5:
            lost.kafka.create(self.topic, self.partitions)
        if is_promoted := self.random.random() < 0.5:
            self._force_promotion()
        else:
            standby.mirror("remove", self.topic)
            self._write_after_promotion()
        self._force_group(*group)
        self._turn_around()
        # A region that has promoted the topic before refuses `add`, and names `reverse`.
        is_reversed = is_promoted or lost in self.have_promoted
        with self._produce_fault(lost, "restore") as until_struck:
            if is_reversed:
                report = lost.mirror("reverse", self.topic)
                assert report["reversed"], report
                require(not report["unreplicated"], f"lists records of an empty topic: {report}")
            else:
                lost.mirror("add", self.topic, same_name=True)
            until_struck()
            self.check()
        self.outcomes["restores_recreated" if is_recreated else "restores_deleted"] += 1
        self.outcomes["restores_by_reverse" if is_reversed else "restores_by_add"] += 1

    def lose_region(self):
        """The target's nodes restart while the source is down, and work from what they stored."""
        if self.oracle.source is not self.regions.source:
            self.switch()
        self.consume()
        self.check()
        eventually(lambda: self.target.committed(self.group, self.topic), "synced offsets")
        with self.outages.shared() as is_first:
            self.outcomes["outages"] += is_first
            self.write()  # only the source's Kafka is left, cut off from the target
            self.consume()
            group = self._split(*self.home)
            self._until_stored_offsets_show()
            report = self._force_promotion()
            self._force_group(*group)
        self.outcomes["promotions_after_restart"] += 1
        self._reverse(report)

    def recover(self):
        self.write()
        self.check()
        self.move_group()
        self.outcomes["equal"] += 1

    def _draw(self):
        steps = self.random.choices([*WEIGHTS], [*WEIGHTS.values()], k=STEP_COUNT)
        if self.random.random() < OUTAGE_SHARE:
            steps[-2] = "lose_region"  # late, because a short run has its outage after all else
        return steps, True

    @contextlib.contextmanager
    def _produce_fault(self, region, command, *, is_sure=False):
        """Maybe strike the next Produce to our topic; yield a function that waits for that.

        Sometimes the Produce by which the command stores its rule is struck as well.
        """
        kind, rule_hits = self.random.choice([*PRODUCE_FAULTS]), self.random.choice((0, 0, 1))
        if not is_sure and self.random.random() < 0.5:
            yield lambda: None
            return
        stall = partial(region.proxy.fault, Api.PRODUCE, PRODUCE_FAULTS[kind], is_stalled=True)
        with (
            stall(topic=self.topic, delay_s=LONG_STALL_S if is_sure else SHORT_STALL_S) as records,
            stall(
                self.topic, topic="dwcp.settings", delay_s=SHORT_STALL_S, times=rule_hits
            ) as rule,
        ):

            def until_struck():
                try:
                    wait_until(lambda: records.hits, PATIENCE_S, f"a Produce in {region.name}")
                except TimeoutError as error:
                    raise AssertionError(f"{error}; status: {region.status(self.topic)}") from None

            yield until_struck
        self.outcomes[f"produce_{kind}_during_{command}"] += records.hits
        self.outcomes[f"settings_produce_{kind}"] += rule.hits

    def _force_promotion(self):
        report = self.oracle.target.mirror("promote", self.topic, force=True)
        assert report["promoted"], report
        self._write_after_promotion()
        self.have_promoted.add(self.oracle.target)
        return report

    def _write_after_promotion(self):
        """At once, so that a late mirrored record lands behind; some partitions stay idle."""
        for partition in range(self.partitions):
            if self.random.random() < 0.8:
                self.target.write(self.topic, self._records(), partition)

    def _force_group(self, read_before, unread_before):
        if self.home[0] is self.oracle.source:
            report = self.away[0].ask("/mirror/failover", {"group": self.group, "force": True})
            assert report["moved"], report
            self._judge_move(report, read_before, unread_before)
            self.outcomes["moves_forced"] += 1

    def _judge_move(self, report, read_before, unread_before):
        # A group that was held back has records ahead of it that it has read in the other region.
        super()._judge_move(report, read_before, unread_before - self.ever_read)
        # These include records that stayed behind in this region, moves ago.
        skipped = self._split(*self.home)[0] - self.ever_read - self.abandoned
        require(not skipped, f"passes over {skipped}, which it never read: {report}")
        self.is_rereading = not report["exact"]

    def _consume_all(self):
        region, topic = self.home
        for partition, records in region.kafka.unread(self.group, topic).items():
            if records:
                region.kafka.commit(self.group, topic, max(records) + 1, partition)
                self.ever_read |= values_of({partition: records})

    def _reverse(self, promotion):
        """Mirror the other way. Both commands must have named what the promoted topic lacks."""
        home, promoted = self.oracle.source, self.oracle.target
        missing = self.oracle.unreplicated()
        for partition, offset in missing:
            starts = [
                r["from_offset"] for r in promotion["not_copied"] if r["partition"] == partition
            ]
            is_named = any(start is None or start <= offset for start in starts)
            require(is_named, f"{partition}:{offset} is not mirrored, and not named: {promotion}")
        at_home, arrived = home.kafka.read(self.topic), values_of(promoted.kafka.read(self.topic))
        self._turn_around()
        with self._produce_fault(home, "reverse") as until_struck:
            report = home.mirror("reverse", self.topic)
            self.oracle.check_order()
            # What stayed behind at an earlier move lies between mirrored records, and stays again.
            left = (arrived & self.oracle.optional) - values_of(at_home)
            if left and not report["reversed"]:
                assert "pass over them" in report["problems"][0], report
                self.abandoned |= left
                report = home.mirror("reverse", self.topic, force=True)
                self.outcomes["reversals_forced"] += 1
            assert report["reversed"], report
            listed = {
                record.value
                for row in report["unreplicated"]
                for offset, record in at_home[row["partition"]].items()
                if row["from_offset"] <= offset < row["to_offset"]
            }
            require(listed >= {*missing.values()}, f"does not list {missing}: {report}")
            require(not listed & arrived, f"lists {listed & arrived}, which arrived: {report}")
            self.oracle.optional |= listed
            self.write()
            until_struck()
            self.check()
        self.outcomes["reversals"] += 1
        self.outcomes["reversals_with_unreplicated"] += bool(listed)
        self.outcomes["reversals_back_to_first_direction"] += promoted is self.regions.source

    def _turn_around(self):
        self.oracle.source, self.oracle.target = self.oracle.target, self.oracle.source

    def _until_stored_offsets_show(self):
        for _ in polls():
            if not (doubt := self._doubt_about_status()):
                return
        raise AssertionError(f"with the source down, {doubt}")

    def _doubt_about_status(self):
        """Say what is wrong with the offsets that the target shows for the topic and the group."""
        region = self.oracle.target
        row, missing = region.status(self.topic), self.oracle.unreplicated()
        if not row or row["state"] == "up":
            return f"status says: {row}"
        mirrored = values_of(self.target.read(self.topic))
        for partition, records in self.source.read(self.topic).items():
            shown = row["partitions"].get(str(partition), {}).get("offset")
            least = max((at + 1 for at, r in records.items() if r.value in mirrored), default=0)
            most = min((at for number, at in missing if number == partition), default=shown)
            if least and (shown is None or not least <= shown <= most):
                return f"status lacks offset {least} of partition {partition}: {row}"
        if self.home[0] is region:
            return ""
        groups = region.ask(f"/mirror/groups?group={self.group}")["groups"]
        shown = {p["partition"]: p["committed"] for group in groups for p in group["partitions"]}
        stored = {p: c.offset for p, c in self.target.committed(self.group, self.topic).items()}
        return "" if stored.items() <= shown.items() else f"groups lack {stored}: {groups}"
