"""One flow under fire: units damaged, lost and repeated, baselines missing, caches small.

No session and no clock: what a session does about a refused unit, a new epoch some units later, is
done here. Both ends are the real ones.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Final

from schemas.errors import BadUnitError
from tests.harness.changes import ChangeDice
from tests.harness.simulated.violation import Violation, broken_promise
from transport.hde.flow import FlowDecoder, FlowEncoder, FlowSettings
from transport.hde.unit import Encoding, UnitHeader, content_hash, read_unit_header, unit_bytes_max

RAW_BYTES_MAX: Final = 1 << 22
UNITS: Final = 40
REFUSED_EPOCHS_MAX: Final = 3  # a baseline, both ends' bad luck, and one more
ACTS: Final = ("damage", "lose", "repeat")


@dataclass(slots=True)
class FlowReport:
    """What became of one schedule; `check` names the broken promise, empty when none was."""

    seed: int
    steps: int = 0
    check: str = ""
    what: str = ""
    faults: list[str] = field(default_factory=list)
    encodings: Counter[Encoding] = field(default_factory=Counter)


class Flow:
    """Both ends of a flow, and what is done to the units between them.

    Args:
        seed: Decides everything.
    """

    def __init__(self, seed: int) -> None:
        self.report = FlowReport(seed)
        self.dice = dice = Random(f"{seed} flow")
        self._settings = FlowSettings(level=dice.choice((0, 1, 3, 3, 3)), window_log=17)
        self._changes = ChangeDice(seed, dice.choice((4, 40)))
        baseline = self._changes.unit() if dice.random() < 0.5 else b""
        self._baselines = {content_hash(baseline): baseline} if dice.random() < 0.5 else {}
        self._encoder = FlowEncoder(self._settings, baseline)
        self._decoder = FlowDecoder(RAW_BYTES_MAX, self._settings, self._baselines.get)
        self._has_keyed = seed % 2 == 1
        self._weights = [dice.choice((0, 0, 1, 3)) for _ in ACTS]
        self._fault_share = dice.choice((0.04, 0.04, 0.3))
        self._next: tuple[int, int] | None = (0, 0)  # epoch and number that can be read
        # A damaged unit may give the right bytes, and leave a window that reads no other.
        self._is_tainted = False
        self._due_units = 0  # until the sender learns that a unit was refused
        self._refused_epochs = 0

    def run(self) -> None:
        """Send units under fire, then some in peace.

        Raises:
            Violation: A promise was broken.
        """
        for number in range(UNITS):
            self.report.steps += 1
            act = ""
            is_fire = number < UNITS * 3 // 4 and any(self._weights)
            if is_fire and self.dice.random() < self._fault_share:
                (act,) = self.dice.choices(ACTS, self._weights)
                self.report.faults.append(act)
            self._send(act)

    def _send(self, act: str) -> None:
        if self._next is None:
            if not self._due_units:
                self._encoder.reset()
                self._next = self._encoder.epoch, 0
            self._due_units -= 1
        is_noise = self.dice.random() < 0.1
        raw = self.dice.randbytes(2_000) if is_noise else self._changes.unit(20)
        if self._has_keyed:  # a budget that shrinks and grows
            self._encoder.granted_bytes = self._decoder.grant() >> self.report.steps % 4 * 4
        unit = self._encoder.encode(raw)
        header = read_unit_header(unit)
        self.report.encodings[Encoding(header.codec)] += 1
        if len(unit) > unit_bytes_max(len(raw)):
            raise Violation("no unit grows beyond its bound", f"{len(unit)} of {len(raw)} bytes")
        if act == "lose":
            self._refuse()
            return
        for _ in range(2 if act == "repeat" else 1):
            self._deliver(header, raw, self._damaged(unit) if act == "damage" else unit, unit)

    def _deliver(self, header: UnitHeader, raw: bytes, unit: bytes, sent: bytes) -> None:
        """Let the reading end read, and compare with what it has to do."""
        is_damaged = unit is not sent
        is_next = (header.epoch, header.number) == self._next and not self._is_tainted
        is_held = not header.base or header.base in self._baselines
        must = not is_damaged and (is_held if header.is_key else is_next)
        result = _decoded(self._decoder.decode, unit)
        if result is None:
            if must:
                raise Violation("an honest unit is read", header)
            self._count_refusal(header, is_damaged=is_damaged)
            return
        if result != raw:
            raise Violation("never other bytes", header)
        if not must and not is_damaged and not self._is_tainted:
            raise Violation("units are read once, in order", f"{header}, not {self._next}")
        self._next = header.epoch, header.number + 1
        self._refused_epochs = 0
        self._is_tainted = is_damaged or (self._is_tainted and not header.is_key)

    def _count_refusal(self, header: UnitHeader, *, is_damaged: bool) -> None:
        if header.is_key and not is_damaged:
            self._refused_epochs += 1
        if self._refused_epochs > REFUSED_EPOCHS_MAX:
            raise Violation("an epoch that is refused is followed by one that is read", header)
        self._refuse()

    def _refuse(self) -> None:
        if self._next is not None:
            self._due_units = self.dice.choice((0, 0, 1, 3))
        self._next = None

    def _damaged(self, unit: bytes) -> bytes:
        data = bytearray(unit)
        for _ in range(self.dice.choice((1, 1, 3))):
            place = self.dice.randrange(len(data))
            if self.dice.random() < 0.3:
                del data[place:]
                break
            data[place] ^= 1 << self.dice.randrange(8)
        return bytes(data)


def _decoded(decode: Callable[[bytes], bytes], unit: bytes) -> bytes | None:
    try:
        return decode(unit)
    except BadUnitError:
        return None


def run_flow(seed: int) -> FlowReport:
    """Run one schedule and say what came of it."""
    flow = Flow(seed)
    flow.report.check, flow.report.what = broken_promise(flow.run)
    return flow.report
