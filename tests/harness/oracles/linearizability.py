"""Is there one order of all operations that explains every answer? Pure.

The algorithm is that of Wing and Gong with Lowe's memory of (operations done, state). A model may
leave open what happens (an outcome that nobody knows, a lease that ends): it then returns several
next states, and all are followed at once.
"""

from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Any, Final, NamedTuple

NEVER: Final = float("inf")
States = frozenset[Hashable]


class Operation(NamedTuple):
    """What a client did.

    Attributes:
        called: When it asked.
        answered: When the answer came; `NEVER`: it did not, and the operation may have happened.
        asked: What it asked.
        answer: What it was told; None where `answered` is `NEVER`.
    """

    called: float
    answered: float
    asked: Any
    answer: Any


Step = Callable[[Any, Operation], Iterable[Hashable]]
"""Returns the states that may follow a state by an operation; none: the answer is impossible."""


def is_linearizable(operations: Sequence[Operation], initial: Hashable, step: Step) -> bool:
    """Judge a history of one object."""
    calls = [(one.called, 0, n) for n, one in enumerate(operations)]
    answers = [(one.answered, 1, n) for n, one in enumerate(operations)]
    events = sorted(calls + answers)
    head = len(events)  # the events are a ring of links; behind the last comes the head
    following = [*range(1, head + 1), 0]
    before = [head, *range(head)]
    answer_at = {n: place for place, (_, kind, n) in enumerate(events) if kind}

    def unlink(place: int) -> None:
        following[before[place]] = following[place]
        before[following[place]] = before[place]

    def link(place: int) -> None:
        following[before[place]] = place
        before[following[place]] = place

    states: States = frozenset([initial])
    done = 0
    known: set[tuple[int, States]] = set()
    path: list[tuple[int, States]] = []
    place = following[head]
    while following[head] != head:
        _, is_answer, n = events[place]
        if is_answer:  # before its operation found a place: take the last step back
            if not path:
                return False
            place, states = path.pop()
            n = events[place][2]
            done ^= 1 << n
            link(answer_at[n])
            link(place)
            place = following[place]
            continue
        after: States = frozenset(s for state in states for s in step(state, operations[n]))
        if not after or (done | 1 << n, after) in known:
            place = following[place]
            continue
        path.append((place, states))
        done |= 1 << n
        states = after
        known.add((done, states))
        unlink(place)
        unlink(answer_at[n])
        place = following[head]
    return True
