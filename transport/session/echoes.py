"""Notices a control connection that loses what the sender writes, and still brings answers. Pure.

Neither end finds such a session silent, because the receiver also hears the data streams.
"""

from collections import deque
from typing import Final, NamedTuple

_UNANSWERED_MAX: Final = 600
_MESSAGE_BYTE_NS: Final = 250_000  # 4 kB/s: a heartbeat may wait behind a long message
_MISSES_MAX: Final = 2  # a peer that was frozen may write once before it reads


class _Heartbeat(NamedTuple):
    sent_ns: int
    bytes_ahead: int


class Echoes:
    """Our heartbeats that the peer has not answered yet."""

    def __init__(self) -> None:
        self._unanswered: deque[_Heartbeat] = deque(maxlen=_UNANSWERED_MAX)
        self._message_bytes = 0
        self._excused_ns = 0
        self._miss_count = 0

    @property
    def is_lost(self) -> bool:
        """Whether much younger frames reach the peer, and our heartbeats do not."""
        return self._miss_count >= _MISSES_MAX

    def note_sent(self, now_ns: int, message_bytes: int) -> None:
        """Note a heartbeat, and the size of all long messages so far."""
        self._unanswered.append(_Heartbeat(now_ns, message_bytes - self._message_bytes))
        self._message_bytes = message_bytes

    def excuse(self, at_ns: int) -> None:
        """Note a time at which the connection was only slow."""
        self._excused_ns = max(self._excused_ns, at_ns)

    def observe(self, echoed_ms: int, due_ns: int) -> None:
        """Take a heartbeat of the peer, which should answer all that we sent before `due_ns`."""
        while self._unanswered and self._unanswered[0].sent_ns // 1_000_000 <= echoed_ms:
            self._unanswered.popleft()
            self.excuse(due_ns)
        is_missed = False
        if self._unanswered:
            sent_ns, bytes_ahead = self._unanswered[0]
            is_missed = max(sent_ns, self._excused_ns) + bytes_ahead * _MESSAGE_BYTE_NS < due_ns
        self._miss_count = self._miss_count + 1 if is_missed else 0
