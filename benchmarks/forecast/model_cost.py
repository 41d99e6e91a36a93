"""What loading river costs a node: memory, time, and the longest pause of its event loop.

python -m benchmarks.forecast.model_cost
"""

import asyncio
import importlib
import json
import sys
import time

import psutil

from streams.forecast.models import load_river


async def measure() -> dict[str, float]:
    """Import a node, then river in a thread, as the agent does."""
    for name in ("dwcp.node.region_node", "dwcp.node.modules.forecast"):
        importlib.import_module(name)
    is_loaded_at_start = "river" in sys.modules
    before_bytes, before_s = psutil.Process().memory_info().rss, time.process_time()
    loading, pause_s = asyncio.ensure_future(asyncio.to_thread(load_river)), 0.0
    while not loading.done():
        slept_s = time.monotonic()
        await asyncio.sleep(0.005)
        pause_s = max(pause_s, time.monotonic() - slept_s)
    await loading
    return {
        "loaded_at_start": is_loaded_at_start,
        "memory_mib": (psutil.Process().memory_info().rss - before_bytes) >> 20,
        "cpu_s": round(time.process_time() - before_s, 2),
        "longest_pause_ms": round(1_000 * pause_s),
    }


if __name__ == "__main__":
    print(json.dumps(asyncio.run(measure())))
