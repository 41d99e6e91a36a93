"""Wait, blocking, for what is costly to ask: reading a topic every 20 ms would take a core."""

import time

PATIENCE_S = 180  # only ends a hang
FIRST_PAUSE_S, LAST_PAUSE_S = 0.1, 0.8


def polls(timeout_s=None):
    """Yield at once, and then ever less often until the time is up."""
    deadline = time.monotonic() + (PATIENCE_S if timeout_s is None else timeout_s)
    pause_s = FIRST_PAUSE_S
    yield
    while time.monotonic() < deadline:
        time.sleep(pause_s)
        pause_s = min(1.5 * pause_s, LAST_PAUSE_S)
        yield


def eventually(probe, what):
    """Return the first true result of `probe`."""
    for _ in polls():
        if result := probe():
            return result
    raise AssertionError(f"not within {PATIENCE_S} s: {what}")
