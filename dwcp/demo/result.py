"""What the demo found out, which stages failed, and what it looks like while it runs. Pure."""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Any, Final, Literal

RegionState = Literal["up", "cut", "down"]

# These catch a broken stage, not a slow machine or documents that do not compress.
GROWTH_MAX: Final = 2  # a cut link sends again what was in flight
FORECAST_SHARE_MIN: Final = 0.25  # of the link's rate; a busy machine does not fill it
FORECAST_SHARE_MAX: Final = 2.0
DIRECT_PATH_LENGTH: Final = 2


@dataclass(frozen=True, slots=True)
class LinkResult:
    """Bytes that one region sent to another, in three sizes."""

    origin: str
    target: str
    raw_bytes: int
    """The changes as compact JSON."""
    encoded_bytes: int
    """The same after encoding, without frames."""
    wire_bytes: int
    """TCP payload on the link, control and the way back included."""
    kafka_bytes: int = 0
    """The rival: what the origin's Kafka stores of it, zstd batches, for a mirror to carry."""

    @property
    def ratio(self) -> float:
        """Raw bytes to bytes on the wire; 0.0 when nothing was sent."""
        return self.raw_bytes / self.wire_bytes if self.wire_bytes else 0.0

    def to_json(self) -> dict[str, Any]:
        """Return the link under the stable keys of `dwcp demo --json`."""
        return {
            "from": self.origin,
            "to": self.target,
            "raw_bytes": self.raw_bytes,
            "encoded_bytes": self.encoded_bytes,
            "wire_bytes": self.wire_bytes,
            "kafka_bytes": self.kafka_bytes,
            "ratio": round(self.ratio, 2),
        }


@dataclass(frozen=True, slots=True)
class MirrorResult:
    """How a mirror topic compares with its source."""

    source: str
    target: str
    topic: str
    records: int
    """Records in the source topic."""
    differences: int
    """Positions where the mirror topic lacks a record, has an extra one or a different one."""


@dataclass(frozen=True, slots=True)
class LogResult:
    """How the copies of a service's consensus log compare with what was appended."""

    origin: str
    entries: int
    is_equal: dict[str, bool]
    """By target region."""


@dataclass(frozen=True, slots=True)
class TableResult:
    """How each region's output of a shared table compares with the later record of each key."""

    topic: str
    writers: tuple[str, ...]
    rows: int
    """Rows that each output should have."""
    is_equal: dict[str, bool]
    """By region."""


@dataclass(frozen=True, slots=True)
class ForecastResult:
    """What a node expects of a link, beside the rate that the demo gave that link."""

    source: str
    target: str
    link_mbit_s: float
    samples: int
    """Saturated seconds that the node has learnt from."""
    predicted_mbit_s: float | None
    """None if the link was never saturated."""
    lacked_cpu: bool = False
    """The rate is only a lower bound, because the machine was too busy."""


@dataclass(frozen=True, slots=True)
class GossipResult:
    """How a counter spread after each region had added 1 to it."""

    was_cut: bool
    """Whether the link between the first and the last region was cut."""
    path: tuple[str, ...]
    """The route of the first region's changes to the last."""
    has_sum: dict[str, bool]
    """By region."""


@dataclass(frozen=True, slots=True)
class DemoResult:
    """The outcome of one run of the demo."""

    converged: bool
    """Whether all regions hold the same, right state."""
    events: int
    """Changes that became durable."""
    entities: int
    """Entities that exist at the end."""
    lost: int
    """Changes that a region should have and does not."""
    duplicates: int
    """Changes that stand twice in a replica topic."""
    events_per_s: float
    """Changes a second, from the first write until all regions were equal."""
    visible_ms_p50: float
    """Median time from a write to its being visible in another region, milliseconds."""
    visible_ms_p99: float
    """The same at the 99th percentile, milliseconds."""
    converge_s: float
    """From the last write (or the healing) until all regions were equal, seconds."""
    broker: str
    """Product and version of the brokers."""
    links: tuple[LinkResult, ...]
    """One for each direction between two regions."""
    differences: tuple[str, ...]
    """The first few differences between regions, for people; empty when converged."""
    cut_s: float
    """How long a region was cut off, seconds; 0.0 for not at all."""
    heal_to_equal_s: float | None
    """From the healing until the cut region had caught up, seconds; None without cut."""
    seconds: float
    """From the first write until the end of the run, seconds."""
    sustained_events_per_s: float
    """Changes a second that came to stand in all regions in the middle of the run."""
    memory_mib: float
    """Most resident memory of brokers, nodes and the demo itself together, MiB."""
    input_name: str
    """Where the changes came from."""
    mirror: MirrorResult | None = None
    """None if no topic was mirrored."""
    log: LogResult | None = None
    """None if that stage was left out, as are `forecast` and `gossip`."""
    forecast: ForecastResult | None = None
    gossip: GossipResult | None = None
    agent_records: dict[str, int] = field(default_factory=dict)
    """Records that each Faust agent of the first region has received."""
    envelope_bytes: int = 0
    """What all links may carry beside `raw_bytes`: ids, types, stamps and the nodes' records."""
    table: TableResult | None = None
    """None if no table was shared."""

    @property
    def failures(self) -> dict[str, str]:
        """Why each failed stage has failed."""
        return _failures_of(self)

    @property
    def has_passed(self) -> bool:
        """Whether every stage that ran delivered the right data."""
        return not self.failures

    def to_json(self) -> dict[str, Any]:
        """Return what `dwcp demo --json` prints: keys are added freely and never renamed."""
        values = asdict(self)
        p50, p99 = values.pop("visible_ms_p50"), values.pop("visible_ms_p99")
        return values | {
            "visible_ms": {"p50": p50, "p99": p99},
            "links": [link.to_json() for link in self.links],
            "differences": list(self.differences),
            "failures": self.failures,
        }


@dataclass(frozen=True, slots=True)
class RegionSnapshot:
    """One region at one moment."""

    name: str
    state: RegionState
    """`cut`: its links are; `down`: it does not answer."""
    applied: int
    """Changes in its state, from all regions."""
    entities: int
    """Entities that it knows."""
    lag: Mapping[str, int]
    """Origin region to the changes (or offsets) of that origin it has not applied yet."""
    changes_per_s: float
    """Changes it applied, a second, of late."""


@dataclass(frozen=True, slots=True)
class DemoSnapshot:
    """The demo at one moment, for the live view."""

    phase: str
    """What is going on, in a word or two."""
    produced: int
    """Changes written so far."""
    total: int | None
    """Changes to write; None when the input does not say."""
    elapsed_s: float
    """Since the first write, seconds."""
    regions: tuple[RegionSnapshot, ...]
    links: tuple[LinkResult, ...]


def _failures_of(result: DemoResult) -> dict[str, str]:
    """Return the cause by stage. A stage that did not run has none."""
    causes = {
        "produce": None if result.events else "Kafka stored no change",
        "encode": _encoding_failure(result),
        "transport": _transport_failure(result),
        "state": None if result.converged else "the regions do not hold what was written",
        "Faust agents": _agents_failure(result) if result.converged else None,
    }
    if result.gossip:
        causes["gossip"] = gossip_failure(result.gossip)
        causes["CRDT merge"] = _regions_failure(result.gossip.has_sum)
    if result.table:
        causes["shared table"] = _regions_failure(result.table.is_equal)
    if result.log:
        causes["consensus log"] = _regions_failure(result.log.is_equal)
    if result.forecast:
        causes["forecast"] = forecast_failure(result.forecast)
    if result.mirror:
        causes["mirror"] = _mirror_failure(result.mirror)
    return {stage: cause for stage, cause in causes.items() if cause}


def forecast_failure(forecast: ForecastResult) -> str | None:
    """Say so if the forecast is missing, or far from the link's rate."""
    if forecast.predicted_mbit_s is None:
        return "the node made none"
    least = FORECAST_SHARE_MIN * forecast.link_mbit_s
    most = FORECAST_SHARE_MAX * forecast.link_mbit_s
    if least <= forecast.predicted_mbit_s <= most:
        return None
    return f"{forecast.predicted_mbit_s:g} Mbit/s, expected {least:g} to {most:g}"


def gossip_failure(gossip: GossipResult) -> str | None:
    """Say so if the route is missing, or crosses the cut."""
    if gossip.was_cut and len(gossip.path) <= DIRECT_PATH_LENGTH:
        return "no route around the cut link"
    return None if gossip.path else "no route"


def _encoding_failure(result: DemoResult) -> str | None:
    encoded = sum(link.encoded_bytes for link in result.links)
    most = GROWTH_MAX * (sum(link.raw_bytes for link in result.links) + result.envelope_bytes)
    return None if 0 < encoded <= most else f"{encoded:,} bytes, expected 1 to {most:,}"


def _transport_failure(result: DemoResult) -> str | None:
    if result.lost or result.duplicates:
        return f"{result.lost:,} changes were lost, and {result.duplicates:,} came twice"
    for link in result.links:
        if link.raw_bytes and not link.wire_bytes:
            return f"nothing crossed the link from {link.origin} to {link.target}"
    return None


def _agents_failure(result: DemoResult) -> str | None:
    """Only the counter of the gossip stage is sure to be written both here and elsewhere."""
    idle = [name for name in ("apply_deltas", "merge") if not result.agent_records.get(name)]
    if len(idle) == 1 and not result.gossip:
        idle = []
    if result.forecast and not result.agent_records.get("predict_bandwidth"):
        idle.append("predict_bandwidth")
    if result.table and not result.agent_records.get("load_tables"):
        idle.append("load_tables")
    return f"no record reached {', '.join(idle)}" if idle else None


def _regions_failure(is_right: Mapping[str, bool]) -> str | None:
    if wrong := [region for region in is_right if not is_right[region]]:
        return f"wrong in {', '.join(wrong)}"
    return None if is_right else "no region was compared"


def _mirror_failure(mirror: MirrorResult) -> str | None:
    if mirror.differences:
        return f"{mirror.differences:,} records differ"
    return None if mirror.records else "no record was compared"
