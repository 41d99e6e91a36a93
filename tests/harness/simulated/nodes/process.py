"""Processes that share one event loop. Each callback belongs to the `OWNER` of its context."""

import asyncio
import contextvars
from unittest.mock import patch

from tests.harness.loopback import current_loopback
from tests.harness.virtual_time import OWNER


class Process:
    """While it is paused, none of its callbacks runs: no timer, and no `finally` either."""

    def __init__(self, address):
        self.address = address
        self.is_paused = False
        self._postponed = []

    def spawn(self, work):
        """Run a coroutine within this process."""
        context = contextvars.Context()
        context.run(OWNER.set, self)
        return context.run(asyncio.ensure_future, work)

    def pause(self):
        """As SIGSTOP: its host still accepts connections and bytes."""
        self.is_paused = True

    def resume(self):
        self.is_paused = False
        asyncio.get_running_loop()._ready.extend(self._postponed)
        self._postponed.clear()
        network = current_loopback()
        network.stirred.update(network.sockets.values())


def pausable_processes():
    """Return a context manager within which `Process.pause` works."""
    run = asyncio.Handle._run

    def run_or_postpone(handle):
        owner = handle._context.get(OWNER)
        if owner is not None and owner.is_paused:
            owner._postponed.append(handle)
        else:
            run(handle)

    return patch.object(asyncio.Handle, "_run", run_or_postpone)
