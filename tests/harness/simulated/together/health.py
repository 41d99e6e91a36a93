"""Compares the nodes' verdicts with what Kafka holds and what readers can see."""

import asyncio
import itertools
from collections import Counter, deque
from unittest.mock import patch

from streams.topics import STATE
from tests.harness.oracles.service_log import require
from tests.harness.simulated.together.load import Load, eventually

LATE_S = 5
UNNOTICED_S_MAX = 40


class Health(Load):
    async def prepare(self):
        # A record that came after a takeover is shown for minutes, which cost too much to wait.
        self.run.enter_context(patch("streams.service_logs.io.status.REFUSAL_SHOWN_S", 5))
        self.run.follow(self._watch())

    async def judge(self):
        async def problems():
            verdicts = {node: _verdict(node) for r in self.run.members for node in r.nodes}
            return {node: said for node, said in verdicts.items() if said["health"] != "ok"}

        await eventually("health returns after the repair", problems)

    async def _watch(self):
        history, unnoticed_s = deque(maxlen=LATE_S + 1), Counter()
        while True:
            await asyncio.sleep(1)
            history.append({region: _ends(region) for region in self.run.members})
            late = _late_regions(history[0]) if len(history) > LATE_S else ()
            for region in self.run.members:
                is_unnoticed = region in late and _says_ok(region)
                self.run.judged["verdicts on late state"] += region in late
                unnoticed_s[region] = unnoticed_s[region] + 1 if is_unnoticed else 0
                promise = "health shows that state does not arrive"
                require(unnoticed_s[region] <= UNNOTICED_S_MAX, promise, region)


def _ends(region):
    cluster = region.cluster
    return [end for _, end in cluster.offsets(STATE)] if cluster.has(STATE, 0) else []


def _late_regions(earlier_ends):
    """Return both ends of each flow that has not got past these offsets, as time marks make it."""
    late = set()
    for origin, target in itertools.permutations(earlier_ends, 2):
        held = [node.manager.active for node in target.nodes if node.product]
        for partition, end in enumerate(earlier_ends[origin]):
            vectors = [owned[partition].state.vector for owned in held if partition in owned]
            if all(vector.get(origin.name, 0) <= end for vector in vectors):
                late |= {origin, target}
    return late


def _says_ok(region):
    return bool(region.nodes) and all(_verdict(node)["health"] == "ok" for node in region.nodes)


def _verdict(node):
    return node.product.verdict() if node.app and not node.is_paused else {"health": "silent"}
