"""Lets a node tell its consumer group something new."""

from typing import Any


def request_rejoin(app: Any) -> None:
    """Have a started Faust app join its group again; a request during a join may be dropped."""
    thread = app.consumer._thread  # noqa: SLF001 - neither library has a public way
    coordinator = thread._ensure_consumer()._coordinator  # noqa: SLF001
    thread.thread_loop.call_soon_threadsafe(coordinator.request_rejoin)
