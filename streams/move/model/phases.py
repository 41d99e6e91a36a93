"""The phases of a guest's move, as its source goes through them. Pure.

::

    check ─► disks ─► memory ─► switchover ─► handover ─► arrived
      └────────┴────────┴───────────┴────────────┴──────► undo ─► stayed

The guest is paused from `switchover` on. That phase ends when the target has confirmed every byte,
and the source has written down that the guest is given away. The target starts it only in
`handover`, and the source only in `undo`. So it never runs twice, provided that nothing leads from
`handover` to `undo` but the target's word that it will never run there, or an operator's `cont`.
"""

from enum import Enum, StrEnum, auto
from typing import Final


class Phase(StrEnum):
    """Where a move is. Users see these names."""

    CHECK = auto()
    DISKS = auto()
    MEMORY = auto()
    SWITCHOVER = auto()
    HANDOVER = auto()
    ARRIVED = auto()
    UNDO = auto()
    STAYED = auto()


class Event(Enum):
    """What can end a phase."""

    FINISHED = auto()
    LINK_BROKE = auto()
    REFUSED = auto()  # by the target, or by an operator in its place
    INTERRUPTED = auto()  # by any other error, a cancel or a restart


_NEXT: Final = {
    Phase.CHECK: Phase.DISKS,
    Phase.DISKS: Phase.MEMORY,
    Phase.MEMORY: Phase.SWITCHOVER,
    Phase.SWITCHOVER: Phase.HANDOVER,
    Phase.HANDOVER: Phase.ARRIVED,
    Phase.UNDO: Phase.STAYED,
}


def advance(phase: Phase, event: Event) -> Phase:
    """Return the phase that follows an event."""
    match phase, event:
        case Phase.ARRIVED | Phase.STAYED, _:
            return phase
        case _, Event.FINISHED:
            return _NEXT[phase]
        case Phase.HANDOVER, Event.LINK_BROKE | Event.INTERRUPTED:
            return phase  # the guest may run there
        case Phase.CHECK | Phase.DISKS | Phase.MEMORY, Event.LINK_BROKE:
            return phase  # the guest runs here, so waiting costs it nothing
    return Phase.UNDO
