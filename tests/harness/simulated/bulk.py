"""Bulk data beside the logs: it takes the way of images, and has to arrive as it was."""

from collections.abc import Callable
from random import Random

from schemas.registry import Record


class BulkLoad:
    """Stands where a node moves images: gives each peer some units, again until it has them.

    Args:
        region: Whose node it is.
        peers: Who gets some.
        count: How many for each.
        deliver: Told label and content of what arrives.

    Attributes:
        waiting: Sizes of those that a peer does not have yet, by peer and label.
    """

    def __init__(
        self, region: str, peers: list[str], count: int, deliver: Callable[[str, bytes], None]
    ) -> None:
        self.waiting = {peer: _sizes(f"{region} to {peer}", count) for peer in peers}
        self._deliver = deliver

    def open_link(self, peer: str, _node: str, submit: Callable[[bytes], None]) -> "_Link":
        """Ship what a peer lacks in a session that is open."""
        waiting = self.waiting.get(peer, {})
        for label, size in waiting.items():
            submit(label.encode() + b"\n" + content_of(label, size))
        return _Link(waiting)

    def close_link(self, _peer: str, _link: "_Link") -> None:
        """A session has ended."""

    def receive(self, answer: Callable[[Record], None]) -> "_Receiver":
        """Return who takes in what a session brings."""
        return _Receiver(self._deliver, answer)


class _Link:
    def __init__(self, waiting: dict[str, int]) -> None:
        self._waiting = waiting

    def on_answer(self, answer: Record) -> None:
        self._waiting.pop(answer["move"], None)


class _Receiver:
    def __init__(
        self, deliver: Callable[[str, bytes], None], answer: Callable[[Record], None]
    ) -> None:
        self._deliver = deliver
        self._answer = answer

    def on_unit(self, unit: bytes) -> None:
        label, _, content = unit.partition(b"\n")
        self._deliver(label.decode(), content)
        done = {"move": label.decode(), "index": 0, "held": b"", "is_done": True, "error": ""}
        self._answer(done)

    def close(self) -> None:
        """The session has ended."""


def content_of(label: str, size_bytes: int) -> bytes:
    """Return what a label stands for."""
    return Random(label).randbytes(size_bytes)


def _sizes(way: str, count: int) -> dict[str, int]:
    labels = [f"{way}, {number}" for number in range(count)]
    return {label: Random(f"size of {label}").randrange(4_000) for label in labels}
