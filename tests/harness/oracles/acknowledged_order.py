"""What an entity may hold after sequential writes, of which some went to a wrong partition.

Each write counts in the order of the acknowledgements, or is a dead letter and has no effect. The
adds and inserts of a misplaced change may also count later, because nothing takes them back.

It shares no code with the product.
"""

import copy
from typing import NamedTuple

CONTRIBUTING = ("add", "insert")


class Acknowledged(NamedTuple):
    change: dict
    is_misplaced: bool
    is_dead_letter: bool


def possible_documents(model, writes):
    """Yield the values that a `JsonDocument` may have after some writes."""
    yield from _outcomes(model, [write for write in writes if not write.is_dead_letter], [])


def _outcomes(model, writes, delayed):
    for index, change in enumerate(delayed):
        after = copy.deepcopy(model)
        if after.write(change):
            yield from _outcomes(after, writes, delayed[:index] + delayed[index + 1 :])
    if not writes:
        if not delayed:
            yield model.value
        return
    (change, is_misplaced, _), *rest = writes
    after = copy.deepcopy(model)
    # A misplaced change that does not fit may be hidden instead of refused.
    if after.write(change) or is_misplaced:
        yield from _outcomes(after, rest, delayed)
    contributed = [
        {name: {path: value}}
        for name in CONTRIBUTING
        for path, value in change.get(name, {}).items()
    ]
    if is_misplaced and contributed:
        others = {name: change[name] for name in change.keys() - {*CONTRIBUTING, "entity"}}
        after = copy.deepcopy(model)
        if not others or after.write(others):
            yield from _outcomes(after, rest, delayed + contributed)
