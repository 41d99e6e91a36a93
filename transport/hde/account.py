"""What a flow's units were, counted from their headers: the same on both ends. Pure."""

from dataclasses import asdict, dataclass, field
from typing import Any

from transport.hde.unit import Encoding, read_unit_header


@dataclass(slots=True)
class EncodingAccount:
    """Units of one encoding, and the CPU that they took on this end."""

    units: int = 0
    raw_bytes: int = 0
    encoded_bytes: int = 0
    cpu_s: float = 0.0


@dataclass(slots=True)
class FlowAccount:
    """Units of one flow, over all its sessions.

    Attributes:
        key_units: Units that refer to nothing before them: one a session and one a reset.
        baseline_units: Units that begin with a baseline.
        nacks: Epochs that were refused.
        encodings: By encoding.
    """

    key_units: int = 0
    baseline_units: int = 0
    nacks: int = 0
    encodings: dict[str, EncodingAccount] = field(default_factory=dict)

    def note(self, unit: bytes, cpu_ns: int = 0) -> None:
        """Count a good unit, and its CPU."""
        header = read_unit_header(unit)
        one = self.encodings.setdefault(Encoding(header.codec).name.lower(), EncodingAccount())
        one.units += 1
        one.raw_bytes += header.raw_bytes
        one.encoded_bytes += len(unit)
        one.cpu_s += cpu_ns / 1e9
        self.key_units += header.is_key
        self.baseline_units += header.base != 0

    def add(self, other: "FlowAccount") -> None:
        """Count the units of another flow too."""
        self.key_units += other.key_units
        self.baseline_units += other.baseline_units
        self.nacks += other.nacks
        for encoding, counts in other.encodings.items():
            total = self.encodings.setdefault(encoding, EncodingAccount())
            total.units += counts.units
            total.raw_bytes += counts.raw_bytes
            total.encoded_bytes += counts.encoded_bytes
            total.cpu_s += counts.cpu_s

    def cpu_s(self, encoding: str) -> float:
        """Return the CPU that units of one encoding took."""
        return self.encodings[encoding].cpu_s if encoding in self.encodings else 0.0

    def to_json(self) -> dict[str, Any]:
        """Return all of it."""
        return asdict(self)
