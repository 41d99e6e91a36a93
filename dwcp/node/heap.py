"""Keeps the cycle collector's pauses short, however many entities a node holds.

Entities form no cycles, but a full collection visits them all. So one runs only when the heap has
grown, and what survives it is frozen: no later collection visits that, and reference counting still
frees it. A frozen object that later dies in a cycle stays, which is why only growth freezes.

A link session that is open during a freeze is such an object. It costs about 0.1 MB, and its last
data in flight.
"""

import asyncio
import gc
import itertools
import sys
from typing import Final

GROWTH_BLOCKS: Final = 200_000
QUIET_OBJECTS: Final = 1_000  # net new containers in a second
QUIET_COUNT_S: Final = 10  # between counts of a quiet heap's blocks, which visit all its pools
_NEVER: Final = 1 << 30


class Heap:
    """Collects cycles in small steps."""

    def __init__(self) -> None:
        self._frozen_blocks = 0
        self._lowest_blocks = 0  # since the last full collection

    async def run(self) -> None:
        """Take the place of automatic full collections, until cancelled."""
        thresholds = gc.get_threshold()
        gc.set_threshold(*thresholds[:2], _NEVER)
        try:
            for second in itertools.count(1):
                await asyncio.sleep(1)
                young_objects, young_collections, _ = gc.get_count()
                is_quiet = young_objects < QUIET_OBJECTS and not young_collections
                if not is_quiet or second % QUIET_COUNT_S == 0:
                    self.collect()
                elif gc.isenabled():
                    gc.collect(1)
        finally:
            gc.set_threshold(*thresholds)

    def collect(self) -> None:
        """Collect the young objects, or all that are not frozen if the heap has grown."""
        if not gc.isenabled():  # a partition is being loaded, and frozen afterwards
            return
        blocks = sys.getallocatedblocks()
        if blocks <= self._lowest_blocks + GROWTH_BLOCKS:
            self._lowest_blocks = min(self._lowest_blocks, blocks)
            gc.collect(1)
            return
        gc.collect()
        self._lowest_blocks = blocks = sys.getallocatedblocks()
        if blocks > self._frozen_blocks + GROWTH_BLOCKS // 2:
            gc.freeze()
            self._frozen_blocks = blocks
