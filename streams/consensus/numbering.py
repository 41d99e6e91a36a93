"""Keeps the sessions and versions of one log apart from those of every other. Pure.

The state machine counts both from 1. A client can outlive a log, when the log is recreated or a
key-space changes its scope. Its numbers would then name another client's session or lock.

So clients see the machine's numbers plus an offset. For versions this is the *epoch*: the time, in
microseconds, at which the key-space came to this log. Fencing tokens thus rise from log to log.

Leaders store the epochs with an ordinary put, and entries hold only the machine's own numbers, so
every release applies them alike. A log that a release up to 0.4.0 began has the epoch 0, under
which old and new leaders give out the same numbers.
"""

import functools
import hashlib
import json
from collections.abc import Mapping
from typing import Final, NamedTuple

from streams.consensus.group import Group
from streams.consensus.machine import Answer, Command, Item, Machine
from streams.consensus.scopes import Scope

EPOCHS_KEY: Final = "dwcp-epochs"
"""It has no key-space, so no client can name it."""
NO_SESSION: Final = (1 << 53) - 1
"""Above the sessions of every log."""
_RESERVED_CHARS: Final = 4_096  # a full group refuses a value that grows
_FOREIGN: Final = -1  # the machine has no such session or version


class Numbering(NamedTuple):
    """Translates between the numbers of a key-space's clients and those of the machine."""

    epoch_us: int

    def to_machine(self, command: Command) -> Command:
        """Return a client's command as it goes into the log."""
        return command._replace(
            session=command.session and _subtract(command.session, self._session_offset()),
            expected=command.expected and _subtract(command.expected, self.epoch_us),
        )

    def to_client(self, answer: Answer, operation: str = "get") -> Answer:
        """Return the machine's answer as its client sees it."""
        offset = self._session_offset() if operation == "open" else self.epoch_us
        return answer._replace(version=answer.version and answer.version + offset)

    def _session_offset(self) -> int:
        """Scatter the sessions, because a region's groups begin at almost the same time."""
        if not self.epoch_us:
            return 0
        return int.from_bytes(hashlib.sha256(b"%d" % self.epoch_us).digest()[:6])


class _Epochs(NamedTuple):
    """The value of `EPOCHS_KEY`.

    Attributes:
        log_us: The epoch of key-spaces that have kept their scope.
        moved_us: The epochs of the others.
        scopes: The last leader's scopes, without the regional ones.
    """

    log_us: int
    moved_us: Mapping[str, int]
    scopes: Mapping[str, str]


def numbering_of(machine: Machine, key: str) -> Numbering:
    """Return the numbering of a key's key-space."""
    epochs = _stored_epochs(machine)
    if epochs is None:
        return Numbering(0)
    return Numbering(epochs.moved_us.get(key.partition("/")[0], epochs.log_us))


def log_epoch_us(machine: Machine) -> int:
    """Return when a log began; 0 if a release up to 0.4.0 began it."""
    epochs = _stored_epochs(machine)
    return 0 if epochs is None else epochs.log_us


def moved_spaces(machine: Machine) -> list[str]:
    """Return the key-spaces that were not regional for the log's last leader."""
    epochs = _stored_epochs(machine)
    return [] if epochs is None else sorted(epochs.scopes)


def client_items(machine: Machine, *, is_leased: bool) -> dict[str, Item]:
    """Return the clients' keys with a lease, or those without, with the versions that they see."""
    return {
        key: item._replace(version=item.version + numbering_of(machine, key).epoch_us)
        for key, item in machine.items.items()
        if bool(item.expires_ms) == is_leased and key != EPOCHS_KEY
    }


def epoch_commands(group: Group, scopes: Mapping[str, Scope], now_us: int) -> tuple[Command, ...]:
    """Return the commands of an entry that claims a term. No other entry changes an epoch."""
    ours = {space: scope.value for space, scope in scopes.items() if scope is not Scope.REGIONAL}
    stored = _stored_epochs(group.machine)
    if stored is None:
        epochs = _Epochs(0 if group.index else now_us, {}, ours)
    elif stored.scopes == ours:
        return ()
    else:
        epoch_us = max(now_us, stored.log_us, *stored.moved_us.values())  # our clock may be behind
        moved_us = {space: epoch_us for space, _ in ours.items() ^ stored.scopes.items()}
        epochs = _Epochs(stored.log_us, {**stored.moved_us, **moved_us}, ours)
    text = json.dumps(epochs._asdict(), sort_keys=True)
    return (Command("put", EPOCHS_KEY, text.ljust(_RESERVED_CHARS)),)


def _subtract(number: int, offset: int) -> int:
    return number - offset if number > offset else _FOREIGN


def _stored_epochs(machine: Machine) -> _Epochs | None:
    item = machine.items.get(EPOCHS_KEY)
    return None if item is None else _parse(item.value)


@functools.lru_cache(maxsize=128)
def _parse(text: str) -> _Epochs:
    stored = json.loads(text)
    return _Epochs(stored["log_us"], stored["moved_us"], stored["scopes"])
