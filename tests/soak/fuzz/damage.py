"""Damaged units, from a seed."""

import random
import resource
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Final

from schemas.errors import BadUnitError
from tests.harness.changes import ChangeDice
from transport.hde.controller import Mode
from transport.hde.flow import FlowDecoder, FlowEncoder, FlowSettings, NodeMemory
from transport.hde.unit import FLAG_KEY, HEADER, Encoding
from transport.hde.window import WindowReader, WindowWriter

RAW_BYTES_MAX: Final = 1 << 20
SETTINGS: Final = FlowSettings(window_log=17)
_FLOWS: Final = 20  # flows of one seed; each is damaged many times
_BOMB_BYTES: Final = 64 << 20
_RAW_BYTES: Final = 4  # place of the raw length among the header's fields

Sent = tuple[bytes, bytes]  # a unit and its raw bytes


@dataclass
class Report:
    """What became of the damaged units."""

    units: int = 0
    refused: int = 0
    right: int = 0
    wrong: list[str] = field(default_factory=list)

    def add(self, other: "Report") -> None:
        """Count in what another process found."""
        self.units += other.units
        self.refused += other.refused
        self.right += other.right
        self.wrong += other.wrong


@lru_cache(maxsize=1)
def _first_peak_kib() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


def work(task: tuple[int, int]) -> tuple[Report, float]:
    """Run a seed and a count; returns the report, and what memory grew by in this process, MiB.

    The first seed of a process is not counted: it loads libraries.
    """
    report = Report()
    run(*task, report)
    first_kib = _first_peak_kib()
    return report, (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - first_kib) / 1024


def run(seed: int, count: int, report: Report) -> None:
    """Damage so many units of one seed."""
    dice = random.Random(seed)
    flows = [_flow(seed * _FLOWS + number) for number in range(_FLOWS)]
    for at in range(count):
        decoder = FlowDecoder(RAW_BYTES_MAX, replace(SETTINGS, memory=NodeMemory()))
        decoder.grant()
        known, damaged, allowed = _case(dice, flows)
        for good, expected in known:
            assert decoder.decode(good) == expected
        _judge(decoder, damaged, allowed, f"seed {seed}, unit {at}", report)


def _flow(seed: int) -> list[Sent]:
    """Return two units of our changes, as `keyed` or as `window`."""
    encoder = FlowEncoder(SETTINGS)
    encoder.granted_bytes = RAW_BYTES_MAX
    mode = Mode(Encoding.KEYED if seed % 2 else Encoding.WINDOW, SETTINGS.level)
    raws = ChangeDice(seed, 4).units(2, changes_max=3)
    return [(encoder.encode(raw, mode=mode), raw) for raw in raws]


def _case(dice: random.Random, flows: list[list[Sent]]) -> tuple[list[Sent], bytes, list[bytes]]:
    """Return what the decoder has read, what it gets, and what may come out of that."""
    sent = dice.choice(flows)
    at = dice.randrange(2)
    unit, raw = sent[at]
    kind = dice.randrange(10)
    if kind < 5:
        inside, raw = _inside(dice, *sent[0])
        return [], inside, [raw]
    if kind == 5:
        other, other_raw = dice.choice(flows)[dice.randrange(2)]
        cut = dice.randrange(1, len(unit))
        return sent[:at], unit[:cut] + other[min(cut, len(other)) :], [raw, other_raw]
    if kind == 6:  # lost before, or here twice: only a key unit may begin anew
        return sent[: dice.choice((1 - at, at + 1))], unit, [raw]
    if kind == 7:
        return [], _too_long(dice, unit), [raw]
    return sent[:at], _damage(dice, unit), [raw]


def _too_long(dice: random.Random, unit: bytes) -> bytes:
    """Return a key unit that announces another length than it has, or unpacks to far more."""
    fields = list(HEADER.unpack_from(unit))
    fields[1] = FLAG_KEY
    if dice.random() < 0.5:
        fields[_RAW_BYTES] = dice.choice((0, 1, RAW_BYTES_MAX, RAW_BYTES_MAX + 1, 0xFFFFFFFF))
        return HEADER.pack(*fields) + unit[HEADER.size :]
    fields[0] = Encoding.WINDOW
    return HEADER.pack(*fields) + _bomb()


@lru_cache(maxsize=1)
def _bomb() -> bytes:
    return WindowWriter(1, SETTINGS.window_log).write(bytes(_BOMB_BYTES))


def _judge(
    decoder: FlowDecoder, unit: bytes, allowed: list[bytes], name: str, report: Report
) -> None:
    report.units += 1
    try:
        result = decoder.decode(unit)
    except BadUnitError:
        report.refused += 1
    except Exception as error:  # noqa: BLE001 - what must never happen is what we look for
        report.wrong.append(f"{name}: {type(error).__name__} {error}")
    else:
        report.right += 1
        if result not in allowed:
            report.wrong.append(f"{name}: other bytes came out")


def _inside(dice: random.Random, unit: bytes, raw: bytes) -> tuple[bytes, bytes]:
    """Damage what is inside a key unit, and pack it so that only the last hash can tell."""
    if unit[0] == Encoding.RAW:
        return _damage(dice, unit), raw
    content = WindowReader(SETTINGS.window_log).read(unit[HEADER.size :], RAW_BYTES_MAX)
    packed = WindowWriter(1, SETTINGS.window_log).write(_damage(dice, content))
    return unit[: HEADER.size] + packed, raw


def _damage(dice: random.Random, content: bytes) -> bytes:
    """Flip, set, cut, repeat or insert."""
    data = bytearray(content or b"\0")
    for _ in range(dice.choice((1, 1, 1, 2, 5))):
        place = dice.randrange(len(data)) if data else 0
        kind = dice.randrange(6)
        if not data or kind == 0:
            data += dice.randbytes(dice.randrange(1, 9))
        elif kind <= 2:
            data[place] ^= 1 << dice.randrange(8)
        elif kind == 3:
            data[place] = dice.choice((0, 1, 0x7F, 0x80, 0xFF, dice.randrange(256)))
        elif kind == 4:
            del data[place : place + dice.randrange(1, 9)]
        else:
            start = dice.randrange(len(data))
            data[place:place] = data[start : start + dice.randrange(1, 17)]
    return bytes(data)
