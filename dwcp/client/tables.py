"""Collects the answers about a failback's tables, and says which to ask about again. Pure."""

from collections import Counter
from typing import Final

from streams.mirror.cutover.answers import TableProof
from streams.mirror.cutover.report import Report

FAILURES_MAX: Final = 6  # answers in a row, which outlast an election or a node's restart
RETRY_S: Final = 10.0


class TableChecks:
    """The comparison of tables during one command.

    Attributes:
        pending: The partitions to ask about next. Those that the node has begun come first.
        pause_s: How long to wait before that.
    """

    def __init__(self) -> None:
        self.proof = TableProof()
        self.pending: list[str] = []
        self.pause_s = 0.0
        self._failures = 0
        self._failures_by_table = Counter[str]()  # a large one is unfinished between its failures

    @property
    def pending_topics(self) -> set[str]:
        """The topics of `pending`."""
        return {name.partition("/")[0] for name in self.pending}

    def add(self, answer: TableProof, report: Report) -> None:
        """Take an answer, and warn of each table that will not be known as equal."""
        proof = self.proof
        answered = {*answer.equal, *answer.different, *answer.unknown}
        proof.equal = sorted({*proof.equal} - answered | {*answer.equal})
        proof.different = sorted({*proof.different} - answered | {*answer.different})
        proof.unknown = {name: why for name, why in proof.unknown.items() if name not in answered}
        proof.unknown |= answer.unknown
        proof.unfinished = answer.unfinished

        failed = sorted(answer.unknown.keys() - {*answer.unfinished})
        self._failures_by_table.update(failed)
        has_result = bool(answer.equal or answer.different)
        self._failures = self._failures + 1 if failed and not has_result else 0
        self.pause_s = RETRY_S if self._failures else 0.0
        self.pending = [*answer.unfinished]
        if self._failures < FAILURES_MAX:
            self.pending += (n for n in failed if self._failures_by_table[n] < FAILURES_MAX)
        elif self._failures > FAILURES_MAX:  # others fail too, so a whole region is at fault
            self.pending = []
        report.warn(self._warnings(report.source))

    def _warnings(self, standby: str) -> list[str]:
        accept = f"so {standby} is not ready until `dwcp mirror resume` accepts that"
        warnings = [f"{name}: the tables differ, {accept}" for name in self.proof.different]
        unknown = {} if self.pending else self.proof.unknown
        for reason in dict.fromkeys(unknown.values()):
            names = ", ".join(name for name in unknown if unknown[name] == reason)
            warnings.append(f"{names}: the tables were not compared ({reason}), {accept}")
        return warnings
