"""Checks that allowed marks arrive, so that a federation which sends nothing cannot pass."""

from tests.harness.oracles.marks import SERVED, Kind
from tests.harness.simulated.marked.writers import TOPICS
from tests.harness.simulated.together.load import Load, eventually

_EXCUSES = ("state_incomplete", "no_route")


class Arrivals(Load):
    async def judge(self):
        await eventually("allowed marks arrive, or health says why not", self._lacking)
        for region in self.run.members:
            held = await self._held(region)
            for write in (write for write in self._due(region) if write.origin != region.name):
                verdict = "arrived" if write.value in held[write.kind] else "excused"
                self.run.judged[f"{verdict} {write.kind}"] += 1

    async def _lacking(self):
        lacking = []
        for region in self.run.members:
            held = await self._held(region)
            missing = [write for write in self._due(region) if write.value not in held[write.kind]]
            if missing:
                status = await self.run.persist(region, "GET", "/status")
                problems = status.json["problems"]
                silent = [write for write in missing if not _is_excused(write, region, problems)]
                causes = [problem["cause"] for problem in problems]
                lacking += [f"{region} lacks {silent}, and says {causes}"] * bool(silent)
        return lacking

    async def _held(self, region):
        served = await self.run.inspection.served(region)
        stored = self.run.inspection.search.marks_in(region.name)
        return {kind: served if kind in SERVED else stored for kind in Kind}

    def _due(self, region):
        members = {member.name for member in self.run.members}
        return [
            write
            for write in self.run.model.writes
            if write.is_acknowledged and not (write.is_erased or write.is_replaced)
            if write.origin in members and self._is_due(write, region.name, members)
        ]

    def _is_due(self, write, target, members):
        model, operators = self.run.model, self.run.operators
        if write.origin == target:
            return write.kind in SERVED
        if not model.allows(write.origin, write, target):
            return False
        is_peer = operators.graph.has_edge(write.origin, target)
        if write.kind in SERVED:  # a forwarder applies its own rules, and must be allowed itself
            pairs = ((ruler, region) for ruler in members for region in members - {ruler})
            return is_peer or all(model.allows(ruler, write, region) for ruler, region in pairs)
        if write.kind is Kind.LOG_ENTRY:
            return is_peer and target in self.run.writers.log_targets[write]
        return write.kind is Kind.RECORD and any(
            self._offers(source, pattern, write, target)
            for to, source, pattern in operators.mirror_rules
            if to == target and operators.graph.has_edge(source, target)
        )

    def _offers(self, source, pattern, write, target):
        """Tell whether a mirror rule covers a topic that holds the write, be it a copy."""
        topics = self.run.inspection.search.seen[source]
        is_informed = source == write.origin or not write.withheld_from & {source, target}
        if not self.run.model.allows(source, write, target):  # its own rules bind its copies too
            return False
        covered = TOPICS if pattern == "*" else [pattern]
        return is_informed and any((write.value, "") in topics[topic] for topic in covered)


def _is_excused(write, region, problems):
    """Nothing excuses the loss of a region's own write, or of one that was never restricted."""
    if write.kind not in SERVED or write.origin == region.name or not write.withheld_from:
        return False
    return any(problem["kind"] in _EXCUSES for problem in problems)
