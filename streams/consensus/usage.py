"""How much of a consensus group's room is taken, and by which key-space. Pure."""

from collections import Counter
from typing import Final, TypedDict

from streams.consensus.machine import STATE_CHARS_MAX, Machine
from streams.consensus.numbering import EPOCHS_KEY

FILLING_SHARE: Final = 0.8


class GroupUsage(TypedDict):
    """A row of `consensus_usage` in a node's status.

    Attributes:
        largest_key_space: None unless the group is filling, because it takes a pass over all keys.
    """

    group: str
    keys: int
    used_chars: int
    limit_chars: int
    largest_key_space: str | None


def usage_of(group: str, machine: Machine) -> GroupUsage:
    """Return a group's usage."""
    is_filling = machine.used_chars >= FILLING_SHARE * STATE_CHARS_MAX
    return GroupUsage(
        group=group,
        keys=len(machine.items) - (EPOCHS_KEY in machine.items),
        used_chars=machine.used_chars,
        limit_chars=STATE_CHARS_MAX,
        largest_key_space=_largest_key_space(machine) if is_filling else None,
    )


def _largest_key_space(machine: Machine) -> str:
    chars: Counter[str] = Counter()
    for key, item in machine.items.items():
        chars[key.partition("/")[0]] += len(key) + len(item.value)
    return max(chars, key=chars.__getitem__)
