"""What is known of a link, for whoever shows it."""

from dataclasses import asdict, dataclass, field
from typing import Any, Final

from streams import topics
from streams.links.control import STATE, LinkControl
from transport.hde.account import FlowAccount
from transport.hde.unit import Encoding, read_unit_header

_TIERS: Final = {"local": 10, "regional": 50}  # ms, round trip
_COUNTERS: Final = ("wire_bytes", "raw_bytes", "encoded_bytes", "units", "rewinds", "cuts")
_NOT_IN_JSON: Final = ("refusal", "was_welcomed")


def _flows() -> dict[str, FlowAccount]:
    return {topics.STATE: FlowAccount()}


@dataclass(slots=True)
class SenderStatus:
    """What is known of one outgoing link.

    Attributes:
        node: Of the peer, which answers at `address`; empty until it has.
        state: `connecting`, `up`, `refused` or `down`.
        is_encrypted: Whether the last session was; None before the first.
        acked: Next offset the peer wants, by partition: all below is durable there.
        troubles: Why nothing of a partition is shipped, by partition.
        raw_bytes: Of all units since the node started; `encoded_bytes` after encoding.
        withheld: Records that were sent without what the peer must not have.
        wire_bytes: Units as written to sockets, frames' headers too, before TLS.
        rate_bytes_s: The most that the link carried in a second of the last minute.
        limited_share: In how much of the last minute the link itself was the limit.
        flows: What the units of each topic's flow were.
        copied_bytes: Of topics' batches, as producers compressed them.
        probes: Since the node started; their `probe_bytes` are not part of `wire_bytes`.
        cuts: Sessions that broke; `cut_error` says why the last one did.
        repeated_share: Of the bytes of the last minute, how many TCP sent again.
        encoding: Of the newest unit.
        control: The capacity estimate, and the encoding that each flow has chosen.
        node_id: Of `node`; empty until it has answered.
        is_learned: The peer named this node. `address` is then the one that last led to it.
        resumed_sessions: Those of `sessions` that went on with the deltas of an earlier one.
        payload_wire_bytes: The part of `wire_bytes` that `raw_bytes` and `copied_bytes` took, with
            baselines and copies of frames. The rest is moves and state transfers.
        refusal: The code of the broken rule, while `state` is `refused`. JSON has it in `error`.
        was_welcomed: That refusal is ours: the peer had accepted the session. Not in JSON.
    """

    peer: str
    address: str
    node: str = ""
    state: str = "connecting"
    error: str = ""
    is_encrypted: bool | None = None
    sessions: int = 0
    rewinds: int = 0
    withheld: int = 0
    units: int = 0
    raw_bytes: int = 0
    encoded_bytes: int = 0
    wire_bytes: int = 0
    rate_bytes_s: float = 0.0
    limited_share: float = 0.0
    rtt_ms: float | None = None
    clock_ahead_ms: float | None = None
    acked: dict[int, int] = field(default_factory=dict)
    troubles: dict[int, str] = field(default_factory=dict)
    flows: dict[str, FlowAccount] = field(default_factory=_flows)
    copied_bytes: int = 0
    probes: int = 0
    probe_bytes: int = 0
    cuts: int = 0
    repeated_share: float = 0.0
    encoding: str = ""
    control: LinkControl = field(default_factory=LinkControl)
    node_id: str = ""
    is_learned: bool = False
    resumed_sessions: int = 0
    payload_wire_bytes: int = 0
    cut_error: str = ""
    refusal: str = ""
    was_welcomed: bool = False

    def note_failure(self, state: str, error: str) -> None:
        """Take the end of a session or of an attempt. Only a session that was up is cut."""
        if self.state == "up":
            self.cuts += 1
            self.cut_error = error
        self.state, self.error = state, error

    def note(self, topic: str, unit: bytes, raw_bytes: int, cpu_ns: int) -> None:
        """Count a unit of a topic's flow, and the CPU that encoding it took."""
        self.units += 1
        self.raw_bytes += raw_bytes
        self.encoded_bytes += len(unit)
        self.encoding = Encoding(read_unit_header(unit).codec).name.lower()
        self.flows[topic].note(unit, cpu_ns)

    def become_path(self, node: str, node_id: str) -> None:
        """Serve another link's session. The figures of our last one would stand for ever."""
        self.state, self.error = "path", ""
        self.node, self.node_id = node, node_id
        self.acked, self.troubles = {}, {}
        self.rate_bytes_s = self.limited_share = self.repeated_share = 0.0
        self.rtt_ms = self.clock_ahead_ms = None

    def to_json(self) -> dict[str, Any]:
        """Return all of it, with names as keys, and what kind of link it is."""
        return _to_json(self) | {
            **self.control.to_json(is_up=self.state == "up"),
            "tier": tier(self.rtt_ms),
            "mode": self._mode(),
            "saved_share": self.saved_share,
        }

    @property
    def saved_share(self) -> float | None:
        """What the link spared, of the bytes of state and topics; below 0: it added some."""
        given = self.raw_bytes + self.copied_bytes
        return round(1 - self.payload_wire_bytes / given, 4) if given else None

    def _mode(self) -> dict[str, str]:
        """Return how the newest unit travelled, and why."""
        controller = self.control.flows.get(STATE)
        chosen = controller.reason if controller else "set by the configuration"
        reasons = {
            "raw": ("hde is off, or the data is incompressible"),
            "window": chosen,
            "keyed": chosen,
        }
        reason = reasons.get(self.encoding, "nothing was sent yet")
        return {"name": self.encoding or "idle", "reason": reason}


class FormerLinks:
    """What was sent over links that are gone, so that the node's totals never fall."""

    def __init__(self) -> None:
        # The last status of each address is read live: its session may still be draining.
        self._last: dict[tuple[str, str], SenderStatus] = {}
        self._earlier: dict[tuple[str, str], SenderStatus] = {}

    def add(self, status: SenderStatus) -> None:
        """Keep the counts of a link whose peer has left or has another address now."""
        # Learned addresses share a place, because there is no end to them.
        place = status.peer, "" if status.is_learned else status.address
        self._earlier[place] = self._total(place) if place in self._last else SenderStatus(*place)
        self._last[place] = status

    def to_json(self) -> list[dict[str, Any]]:
        """Return peer and counters for each address."""
        totals = (_to_json(self._total(place)) for place in self._last)
        return [{name: total[name] for name in ("peer", *_COUNTERS, "flows")} for total in totals]

    def _total(self, place: tuple[str, str]) -> SenderStatus:
        total = SenderStatus(*place)
        for status in (self._earlier[place], self._last[place]):
            for name in _COUNTERS:
                setattr(total, name, getattr(total, name) + getattr(status, name))
            for topic, flow in status.flows.items():
                total.flows.setdefault(topic, FlowAccount()).add(flow)
        return total


def tier(rtt_ms: float | None) -> dict[str, str]:
    """Return how far away a peer is, and why we say so."""
    if rtt_ms is None:
        return {"name": "unknown", "reason": "no round trip yet"}
    name, limit = next(
        ((name, f"below {most}") for name, most in _TIERS.items() if rtt_ms < most),
        ("global", f"at least {max(_TIERS.values())}"),
    )
    return {"name": name, "reason": f"round trip {rtt_ms:.1f} ms; {name} means {limit} ms"}


@dataclass(slots=True)
class ReceiverStatus:
    """What is known of one incoming link.

    `cursors` are durable here; `wire_bytes` came on all of its connections, after TLS.
    """

    peer: str
    node: str = ""
    state: str = "up"
    error: str = ""
    is_encrypted: bool | None = None
    sessions: int = 0
    units: int = 0
    records: int = 0
    refused_epochs: int = 0
    encoded_bytes: int = 0
    wire_bytes: int = 0
    rtt_ms: float | None = None
    clock_ahead_ms: float | None = None
    cursors: dict[int, int] = field(default_factory=dict)
    flows: dict[str, FlowAccount] = field(default_factory=_flows)
    refusal: str = ""  # as in `SenderStatus`

    def to_json(self) -> dict[str, Any]:
        """Return all of it, with names as keys."""
        return _to_json(self)


@dataclass(slots=True)
class FallbackStatus:
    """What is known of reading a peer's Kafka while there is no link.

    Attributes:
        state: `unavailable` where its Kafka is not configured, `ready`, `copying` or `failed`.
        records: Of state, that came this way.
    """

    state: str = "ready"
    error: str = ""
    records: int = 0

    def to_json(self) -> dict[str, Any]:
        """Return all of it, with names as keys."""
        return asdict(self)


def _to_json(status: SenderStatus | ReceiverStatus) -> dict[str, Any]:
    fields = {name: getattr(status, name) for name in status.__slots__ if name not in _NOT_IN_JSON}
    return fields | {"flows": {topic: flow.to_json() for topic, flow in status.flows.items()}}
