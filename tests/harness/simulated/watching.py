"""The product's own loops under watch: what its links do and log is told to a checker."""

import contextlib
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final
from unittest.mock import patch

from schemas.errors import PeerRefusedError, ProtocolError, UnknownSessionError
from streams.state.gossip.receiving.replica_writer import ReplicaWriter
from tests.harness.simulated.bulk import content_of
from tests.harness.simulated.violation import Violation
from transport.amst.piece import Piece
from transport.amst.reassembly import FlowReport, Reassembler
from transport.amst.scheduler import SendScheduler
from transport.session.events import Unit
from transport.session.inbound import InboundSession

# A data connection may come when its session has ended; nothing else of this may ever happen.
BREACHES: Final = {
    kind.__name__.removesuffix("Error")
    for kind in (PeerRefusedError, ProtocolError, *ProtocolError.__subclasses__())
    if kind is not UnknownSessionError
}


class LinkChecker:
    """What must hold of links at every step.

    Attributes:
        on_unit: Gets what waits in a receiver whenever a unit has come; for whoever damages it.
    """

    def __init__(self) -> None:
        self.on_unit: Callable[[deque[Unit]], None] = leave_alone

    def on_log(self, event: Mapping[str, Any]) -> None:
        """Links may fail, but nobody breaks the protocol; equal vectors have equal fingerprints."""
        if event["event"] == "state.contradiction":
            raise Violation("digests agree", event)
        if event["event"] in {"link.down", "connection.ended"}:
            reason = event.get("reason") or event["error"].partition(":")[0]
            is_evicted = event["error"].startswith("region_left")  # its hello was under way
            if reason in BREACHES and not is_evicted:
                raise Violation("nobody breaks the protocol", event)

    def on_taken(self, scheduler: SendScheduler, piece: Piece | None, stream: int, _: int) -> None:
        """What the peer has reported is never sent again, and no two streams race by mistake."""
        if piece is None:
            return
        where = f"frame {piece.sequence} of flow {piece.flow}"
        if piece.is_reported:
            raise Violation("what is reported is not sent again", where)
        if len(piece.holders) > 1 + piece.copies:
            raise Violation("a frame is on one stream, and on one more when overdue", where)
        if scheduler._streams[stream].is_retiring:
            raise Violation("a stream that retires takes nothing", f"it took {where}")

    def on_may_close(self, scheduler: SendScheduler, may_close: bool, stream: int) -> None:  # noqa: FBT001 - a result
        """A stream that holds a frame is not closed."""
        held = [piece.sequence for piece in scheduler._out if stream in piece.holders]
        if may_close and held:
            raise Violation("a stream that holds a frame is not closed", f"it holds {held}")

    def on_report(self, _: Reassembler, reports: list[FlowReport]) -> None:
        """A report is in order, and names nothing twice."""
        for report in reports:
            at = report.before
            for start, end in report.ranges:
                if start < at or end <= start:
                    raise Violation("reports are in order", f"{report}")
                at = end

    def on_bulk(self, region: str, label: str, content: bytes) -> None:
        """Bulk data arrives as it was."""
        if content != content_of(label, len(content)):
            raise Violation("bulk data arrives as it was", f"{label} in {region}")

    def on_put(self, writer: ReplicaWriter, *_: object) -> None:
        """What a receiver holds is bounded by the credit, but for the last unit."""
        limit = writer._session.settings.credit_bytes
        waiting = sum(unit.raw_bytes for unit in list(writer.waiting)[:-1])
        if waiting >= limit:
            raise Violation("credit bounds what waits", f"{waiting} of {limit} bytes")
        self.on_unit(writer.waiting)

    def on_refused(self, writer: ReplicaWriter, _: None, *why: object) -> None:
        """Only a fault makes a receiver refuse a unit."""
        raise NotImplementedError

    def on_answer(self, session: InboundSession, _: None, *told: Any) -> None:
        """What is acknowledged stands in our Kafka; the cursors are what is told last."""
        raise NotImplementedError


def leave_alone(_: deque[Unit]) -> None:
    """Damage nothing."""


@contextlib.contextmanager
def watched(checker: LinkChecker, judge: Callable[..., None]) -> Iterator[None]:
    """Tell a checker of all links; `judge` runs each check."""
    with contextlib.ExitStack() as stack:
        for owner, name, tell in (
            (SendScheduler, "take", checker.on_taken),
            (SendScheduler, "may_close", checker.on_may_close),
            (Reassembler, "report", checker.on_report),
            (ReplicaWriter, "put", checker.on_put),
            (ReplicaWriter, "_refuse", checker.on_refused),
            (InboundSession, "acknowledge", checker.on_answer),
            (InboundSession, "welcome", checker.on_answer),
        ):
            told = _told(getattr(owner, name), partial(judge, tell))
            stack.enter_context(patch.object(owner, name, told))
        yield


def _told(method: Callable[..., Any], tell: Callable[..., None]) -> Callable[..., Any]:
    def call(self: Any, *args: Any, **options: Any) -> Any:
        result = method(self, *args, **options)
        tell(self, result, *args)
        return result

    return call
