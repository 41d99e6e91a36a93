"""Growth is frozen; garbage never is."""

import gc
import weakref

from dwcp.node.heap import GROWTH_BLOCKS, Heap


class Cycle:
    def __init__(self):
        self.itself = self


def test_only_a_heap_that_has_grown_is_frozen_and_old_cycles_are_freed_first(monkeypatch):
    heap = Heap()
    heap.collect()
    cycle = Cycle()
    garbage, freezes = weakref.ref(cycle), []
    monkeypatch.setattr(gc, "freeze", lambda: freezes.append(garbage()))
    heap.collect()
    del cycle

    for _ in range(2):  # the second time, the heap only regains its size
        grown = [[] for _ in range(2 * GROWTH_BLOCKS)]
        heap.collect()
        del grown
        heap.collect()

    assert freezes == [None]
