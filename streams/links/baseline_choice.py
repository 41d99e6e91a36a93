"""Whether a peer is worth a new baseline, and which. Pure.

A baseline saves at most about its own size, and only when a flow starts from nothing. So it pays
only on a link where that keeps happening. Nobody knows whether it will go on, so all baselines
together get a fixed share of the link's bytes: that is the most that wrong guesses can cost.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from connectors.log import LogRecord
from schemas.registry import encode_bare
from streams.links.baselines import train
from transport.hde.blob import encode_blob
from transport.hde.controller import Mode
from transport.hde.flow import FlowEncoder
from transport.hde.keyed import KeyedEncoder
from transport.hde.node_memory import NodeMemory
from transport.hde.unit import NOTHING, Encoding, Named

SAMPLED_BYTES: Final = 2 << 20
_BUDGET_SHARE: Final = 0.009  # leaves room below 1 % for a baseline that has gone stale
_RESTARTS_MIN: Final = 2
_PAYBACK: Final = 1.5  # a trial on the newest records overrates what later ones will gain
_SIZE_DIVISORS: Final = (1, 4, 16, 64)
_SIZE_BYTES_MIN: Final = 1_024
_ENVELOPE_BYTES: Final = 128  # the record and the frame around a baseline
_CACHE_BYTES: Final = 16 << 20


class LinkUse(NamedTuple):
    """Totals of the state flow to a peer. `restarts` are later sessions that began from nothing."""

    restarts: int = 0
    units: int = 0
    raw_bytes: int = 0
    encoded_bytes: int = 0


@dataclass(slots=True)
class BaselineBudget:
    """What the flow to one peer has done since its last baseline, and what the next may cost."""

    budget_bytes: float = 0.0
    restarts: int = 0
    units: int = 0
    raw_bytes: int = 0
    _totals: LinkUse = LinkUse()  # noqa: RUF009
    _tried_at_restarts: int = 0

    def observe(self, totals: LinkUse) -> None:
        """Take the newest totals, which fall when an address of the peer is given up."""
        pairs = zip(totals, self._totals, strict=True)
        growth = LinkUse(*(max(0, now - before) for now, before in pairs))
        self._totals = totals
        self.restarts += growth.restarts
        self.units += growth.units
        self.raw_bytes += growth.raw_bytes
        self.budget_bytes += _BUDGET_SHARE * growth.encoded_bytes

    @property
    def is_worth_a_trial(self) -> bool:
        """Whether a baseline might pay. Trials that find none become rarer."""
        restarts_min = max(_RESTARTS_MIN, 1.5 * self._tried_at_restarts)
        can_pay = self.units > 0 and self.budget_bytes >= _SIZE_BYTES_MIN
        return can_pay and self.restarts >= restarts_min

    def choose(
        self, records: Sequence[LogRecord], mode: Mode, held: bytes, size_bytes: int, copies: int
    ) -> bytes:
        """Return what the next flows should begin with, and book its transfer; heavy.

        Candidates learn from the older half of the records and are tried on the newer half. As
        many restarts are expected as there were since the last baseline.

        Args:
            records: The newest of the log, oldest first.
            mode: Of the flow.
            held: What the peer has. It is returned unless another one, or none, is better.
            size_bytes: The largest allowed.
            copies: How many of the peer's nodes it would be sent to.
        """
        self._tried_at_restarts = self.restarts
        middle = len(records) // 2
        if not middle:
            return held
        session = self._typical_session(records[middle:])
        sizes = {max(_SIZE_BYTES_MIN, size_bytes // divisor) for divisor in _SIZE_DIVISORS}
        costs = {held: 0, b"": 0}
        for size in sorted(sizes):
            candidate = train_for(mode, records[:middle], size)
            cost = copies * (len(encode_blob(Named.of(candidate), NOTHING)) + _ENVELOPE_BYTES)
            if cost > self.budget_bytes:
                break
            costs.setdefault(candidate, cost)

        def expected_bytes(baseline: bytes) -> float:
            return self.restarts * _flow_bytes(session, mode, baseline) + _PAYBACK * costs[baseline]

        best = min(costs, key=expected_bytes)
        if costs[best]:
            self.budget_bytes -= costs[best]
            self.restarts = self.units = self.raw_bytes = self._tried_at_restarts = 0
        return best

    def _typical_session(self, records: Sequence[LogRecord]) -> list[bytes]:
        """Return units as large as this link's, and no more than one of its sessions carries."""
        record_bytes = len(_unit(records)) / len(records)
        per_unit = max(1, round(self.raw_bytes / self.units / record_bytes))
        per_session = max(1, round(self.raw_bytes / self.restarts / record_bytes))
        sent = records[-per_session:]
        return [_unit(sent[start : start + per_unit]) for start in range(0, len(sent), per_unit)]


def newest(records: Sequence[LogRecord]) -> list[LogRecord]:
    """Return as many of the newest records as training needs, oldest first."""
    by_time = sorted(records, key=lambda record: record.record_time_ms)
    kept: list[LogRecord] = []
    size_bytes = 0
    while by_time and size_bytes < SAMPLED_BYTES:
        kept.append(by_time.pop())
        size_bytes += kept[-1].size_bytes
    return kept[::-1]


def train_for(mode: Mode, records: Sequence[LogRecord], size_bytes: int) -> bytes:
    """Return a baseline for flows of a mode.

    Behind `keyed`, zstd sees edits and packed ids, not documents. The start of such a flow saves
    more there than a dictionary does.
    """
    if mode.encoding is not Encoding.KEYED:
        return train([record.value or b"" for record in records], size_bytes)
    encoder = KeyedEncoder(NodeMemory())
    content = bytearray()
    for record in records:
        content += encoder.encode(_unit([record]), _CACHE_BYTES) or b""
        if len(content) >= size_bytes:
            break
    return bytes(content[:size_bytes])


def _flow_bytes(units: Sequence[bytes], mode: Mode, baseline: bytes) -> int:
    encoder = FlowEncoder(baseline=baseline)
    encoder.granted_bytes = _CACHE_BYTES
    return sum(len(encoder.encode(unit, mode=mode)) for unit in units)


def _unit(records: Sequence[LogRecord]) -> bytes:
    """Leave the headers out: they can hold what no peer may see."""
    rows = [
        record._asdict() | {"offset_delta": number, "headers": []}
        for number, record in enumerate(records)
    ]
    start = records[0].offset
    part = {"partition": 0, "from_offset": start, "to_offset": start + len(rows), "records": rows}
    return encode_bare("LinkBatch", {"ranges": [part]})
