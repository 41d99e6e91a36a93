"""What one key may do, for the checker: independent of the state machine under test. Pure."""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from streams.consensus.machine import Answer, Command
from tests.harness.oracles.linearizability import Operation, is_linearizable


class Key(NamedTuple):
    """A key.

    Attributes:
        value: None: it is not there.
        version: 0: it is not there; None: some version above `last`, for nobody knows the answer.
        is_leased: Whether it may go by itself at any time.
        last: Highest version known to be given.
    """

    value: str | None = None
    version: int | None = 0
    is_leased: bool = False
    last: int = 0

    def may_be(self, version: int) -> bool:
        return self.version == version or (self.version is None and version > self.last)


NEW: Final = Key()


def judge(history: list[Operation]) -> list[str]:
    """Return the keys whose histories no order explains."""
    by_key: dict[str, list[Operation]] = {}
    for one in history:
        by_key.setdefault(one.asked.key, []).append(one)
    return [key for key, each in sorted(by_key.items()) if not is_linearizable(each, NEW, step)]


def step(state: Any, one: Operation) -> Iterator[Key]:
    yield from _next(state, one.asked, one.answer)
    if state.is_leased:
        yield from _next(Key(last=state.last), one.asked, one.answer)


def _next(key: Key, command: Command, answer: Answer | None) -> Iterator[Key]:
    is_expected = command.expected is None or key.may_be(command.expected)
    if answer is None:
        yield key
        if is_expected and command.operation != "get":
            yield _changed(key, command, None)
    elif command.operation == "get" or answer.refusal:
        is_value = bool(answer.refusal) or key.value == answer.value
        if key.may_be(answer.version) and is_value and command.expected != answer.version:
            yield key._replace(version=answer.version, last=max(key.last, answer.version))
    elif is_expected and command.value is None:
        if answer.version == 0:
            yield Key(last=key.last)
    elif is_expected and answer.version > key.last:
        changed = _changed(key, command, answer.version)
        if command.operation != "add" or changed.value == answer.value:
            yield changed


def _changed(key: Key, command: Command, version: int | None) -> Key:
    value, is_leased = command.value, command.ttl_ms > 0
    if command.operation == "add":
        value, is_leased = str(int(key.value or 0) + int(value or 0)), key.is_leased
    if value is None:
        return Key(last=version or key.last)
    return Key(value, version, is_leased, version or key.last)
