"""Carries moves over a link."""

from functools import partial

from schemas.registry import Record
from streams.links.channel import Channel, InboundPort, OutboundPort
from streams.move.link.session import MoveLink
from streams.move.mover import Mover
from transport.amst.traffic import Traffic
from transport.frame import FrameType
from transport.session.control import MOVE_FLOW


class ImageSender(Channel):
    """Offers a session to the node's outgoing moves."""

    frames = (FrameType.MOVE,)

    def __init__(self, mover: Mover, port: OutboundPort) -> None:
        self._mover = mover
        self._port = port
        self._link: MoveLink | None = None

    async def run(self) -> None:
        """See `Channel`."""
        submit = partial(self._port.submit, MOVE_FLOW, Traffic.BULK)
        self._link = self._mover.open_link(self._port.peer, self._port.peer_node, submit)
        self._link.transfer_s = self._port.status.control.transfer_s
        self._link.room_bytes = partial(self._port.room_bytes, MOVE_FLOW)
        self._link.is_listed = self._port.is_listed

    def needs_session(self) -> bool:
        """See `Channel`. A reconnect would prolong a guest's pause, or fail its move."""
        return self._link is not None and self._link.has_moves

    def on_message(self, _kind: FrameType, record: Record) -> None:
        """See `Channel`."""
        if self._link is not None:
            self._link.on_answer(record)

    def close(self) -> None:
        """See `Channel`."""
        if self._link is not None:
            self._mover.close_link(self._port.peer, self._link)


class ImageReceiver(Channel):
    """Writes the images that a session brings."""

    flows = (MOVE_FLOW,)

    def __init__(self, mover: Mover, port: InboundPort) -> None:
        self._port = port
        self._is_closed = False
        self._receiver = mover.receive(self._answer)

    def on_unit(self, _flow: int, payload: bytes) -> None:
        """See `Channel`."""
        self._receiver.on_unit(payload)

    def close(self) -> None:
        """See `Channel`."""
        self._receiver.close()
        self._is_closed = True

    def _answer(self, answer: Record) -> None:
        if not self._is_closed:
            self._port.session.answer_move(answer)
            self._port.flush()
