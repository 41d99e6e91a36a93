"""The state machine of a consensus group: keys with versions and leases. Pure.

Every replica applies the same commands in the same order and gets the same state and answers. So a
command carries its own condition (`expected`), and time is what the log says, not a clock.

A lock is a key with a lease: take it by a put that expects no key, and its version is the fencing
token, greater each time the lock changes hands. A leader election is a lock whose value names the
leader.
"""

import re
from enum import StrEnum
from typing import Final, NamedTuple

from schemas.registry import Record

STATE_CHARS_MAX: Final = 4 << 20
SUM_MAX: Final = 1 << 53
SESSIONS_MAX: Final = 10_000
SESSION_IDLE_MS: Final = 3_600_000

_INTEGER: Final = re.compile(r"-?[0-9]{1,16}")


class Command(NamedTuple):
    """What a client wants; the fields are those of the schema `LogCommand`.

    `get` is answered behind a barrier and never stands in the log.
    """

    operation: str
    key: str = ""
    value: str | None = None
    expected: int | None = None
    ttl_ms: int = 0
    session: int = 0
    sequence: int = 0

    @property
    def takes_lock(self) -> bool:
        """Whether it creates a key with a lease."""
        is_put = self.operation == "put" and self.value is not None
        return is_put and self.expected == 0 and self.ttl_ms > 0


class KeyRefusal(StrEnum):
    """Why a command changes nothing. A leader of a later release may give other reasons."""

    CONFLICT = "Conflict"
    """A linearizable key has another version than expected."""
    NOT_A_NUMBER = "NotANumber"
    """An `add` finds no whole number in the key, or the sum is too large."""
    FULL = "Full"
    """The consensus group is full. Delete keys."""
    SESSION_EXPIRED = "SessionExpired"
    """The session has ended. An earlier attempt may have been applied, so read the key."""
    SEQUENCE_PASSED = "SequencePassed"
    """The session has sent a later write. This one may have been applied, so read the key."""


class Answer(NamedTuple):
    """What came of a command.

    Attributes:
        refusal: Why nothing was changed; empty if it was done.
        version: Version of the key now; 0: it is not there.
        value: Its value, for `get` and `add`; others would only make sessions large.
    """

    refusal: str = ""
    version: int = 0
    value: str | None = None


class Item(NamedTuple):
    """A key's value; `expires_ms` is by the group's clock, 0: never."""

    value: str
    version: int
    expires_ms: int = 0


class Session(NamedTuple):
    """A client's last command and its answer, for when it is sent again."""

    sequence: int
    used_ms: int
    answer: Answer


class Machine:
    """The state.

    Attributes:
        revision: Last version given.
        clock_ms: Time that passed by the log.
        items: By key.
        sessions: By number, least recently used first.
    """

    def __init__(self) -> None:
        self.revision = 0
        self.clock_ms = 0
        self.items: dict[str, Item] = {}
        self.sessions: dict[int, Session] = {}
        self._chars = 0
        self._next_expiry_ms = 0

    @property
    def used_chars(self) -> int:
        """The size of all keys and values, which `STATE_CHARS_MAX` limits."""
        return self._chars

    def advance(self, elapsed_ms: int) -> None:
        """Let time pass, and drop keys whose leases have ended."""
        self.clock_ms += elapsed_ms
        if 0 < self._next_expiry_ms <= self.clock_ms:
            ended = [k for k, i in self.items.items() if 0 < i.expires_ms <= self.clock_ms]
            for key in ended:
                self._store(key, None)
            leases = (item.expires_ms for item in self.items.values() if item.expires_ms)
            self._next_expiry_ms = min(leases, default=0)

    def get(self, key: str) -> Answer:
        """Return a key as it is now."""
        item = self.items.get(key)
        return Answer() if item is None else Answer("", item.version, item.value)

    def apply(self, command: Command) -> Answer:
        """Apply a command; one that its session sent before is only answered again."""
        if command.operation == "open":
            return self._open()
        if not command.session:
            return self._change(command)
        session = self.sessions.pop(command.session, None)
        if session is None:
            return Answer(KeyRefusal.SESSION_EXPIRED.value)
        if command.sequence > session.sequence:
            session = Session(command.sequence, self.clock_ms, self._change(command))
        self.sessions[command.session] = session
        is_last = command.sequence == session.sequence
        return session.answer if is_last else Answer(KeyRefusal.SEQUENCE_PASSED.value)

    def _open(self) -> Answer:
        oldest_ms = self.clock_ms - SESSION_IDLE_MS
        while self.sessions:
            number, session = next(iter(self.sessions.items()))
            if session.used_ms > oldest_ms and len(self.sessions) < SESSIONS_MAX:
                break
            del self.sessions[number]
        self.revision += 1
        self.sessions[self.revision] = Session(0, self.clock_ms, Answer())
        return Answer("", self.revision)

    def _change(self, command: Command) -> Answer:
        key, item = command.key, self.items.get(command.key)
        version = 0 if item is None else item.version
        is_missing = command.operation == "renew" and item is None
        if is_missing or command.expected not in (None, version):
            return Answer(KeyRefusal.CONFLICT.value, version)
        if command.operation == "renew":
            assert item is not None, "see above"
            self.items[key] = item._replace(expires_ms=self._expiry(command.ttl_ms))
            return Answer("", version)
        value, expires_ms = command.value, self._expiry(command.ttl_ms)
        if command.operation == "add":
            value = _sum(None if item is None else item.value, value)
            expires_ms = expires_ms if item is None else item.expires_ms
            if value is None:
                return Answer(KeyRefusal.NOT_A_NUMBER.value, version)
        if value is None:
            self._store(key, None)
            return Answer()
        if self._grown(key, value) > STATE_CHARS_MAX:
            return Answer(KeyRefusal.FULL.value, version)
        self.revision += 1
        self._store(key, Item(value, self.revision, expires_ms))
        return Answer("", self.revision, value if command.operation == "add" else None)

    def _expiry(self, ttl_ms: int) -> int:
        if not ttl_ms:
            return 0
        expires_ms = self.clock_ms + ttl_ms
        self._next_expiry_ms = min(self._next_expiry_ms or expires_ms, expires_ms)
        return expires_ms

    def _grown(self, key: str, value: str) -> int:
        old = self.items.get(key)
        return self._chars + len(value) + (len(key) if old is None else -len(old.value))

    def _store(self, key: str, item: Item | None) -> None:
        old = self.items.pop(key, None)
        if old is not None:
            self._chars -= len(key) + len(old.value)
        if item is not None:
            self._chars += len(key) + len(item.value)
            self.items[key] = item

    def to_record(self) -> Record:
        """Return the fields of `LogSnapshot` that are the machine's."""
        return {
            "revision": self.revision,
            "clock_ms": self.clock_ms,
            "items": [{"key": key, **item._asdict()} for key, item in self.items.items()],
            "sessions": [
                {
                    "session": number,
                    "sequence": session.sequence,
                    "used_ms": session.used_ms,
                    **session.answer._asdict(),
                }
                for number, session in self.sessions.items()
            ],
        }

    @classmethod
    def from_record(cls, record: Record) -> "Machine":
        """Return the machine that `to_record` described."""
        machine = cls()
        machine.revision, machine.clock_ms = record["revision"], record["clock_ms"]
        for item in record["items"]:
            machine._store(item["key"], Item(item["value"], item["version"], item["expires_ms"]))
        leases = (item.expires_ms for item in machine.items.values() if item.expires_ms)
        machine._next_expiry_ms = min(leases, default=0)
        machine.sessions = {
            each["session"]: Session(
                each["sequence"],
                each["used_ms"],
                Answer(each["refusal"], each["version"], each["value"]),
            )
            for each in record["sessions"]
        }
        return machine


def _sum(now: str | None, amount: str | None) -> str | None:
    """Return the sum of two JSON integers; None if one is none, or it is too large."""
    if not all(_INTEGER.fullmatch(text or "0") for text in (now, amount)):
        return None
    total = int(now or 0) + int(amount or 0)
    return str(total) if abs(total) < SUM_MAX else None
