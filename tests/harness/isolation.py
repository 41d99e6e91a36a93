"""A pytest plugin that keeps tests apart, and quick tests off the network and the wall clock."""

import asyncio
import gc
import inspect
import socket
import subprocess
import time
from pathlib import Path

import pytest

from tests.harness.virtual_time import WALL_S, VirtualTimeLoop

_TESTS = Path(__file__).parents[1]
_VIRTUAL = ("unit", "simulation")


def _suite(item):
    return item.path.relative_to(_TESTS).parts[0] if item.path.is_relative_to(_TESTS) else ""


def pytest_asyncio_loop_factories(item):
    return {"loop": VirtualTimeLoop if _suite(item) in _VIRTUAL else asyncio.new_event_loop}


def pytest_collection_finish():
    gc.collect()
    gc.freeze()
    gc.set_threshold(100_000)  # as in a node


@pytest.fixture(autouse=True)
def _isolated(request):
    """Finalize a test's garbage within the test, so that a leaked socket fails no later one."""
    suite = _suite(request.node)
    with pytest.MonkeyPatch.context() as patch:
        for name in ("freeze", "unfreeze"):  # a restore would freeze the test's garbage
            patch.setattr(gc, name, lambda: None)
        if suite in (*_VIRTUAL, "repository"):
            for method in ("bind", "connect", "connect_ex", "sendto"):
                patch.setattr(socket.socket, method, _refuse)
        if suite in _VIRTUAL:
            patch.setattr(subprocess.Popen, "__init__", _refuse)
        if inspect.iscoroutinefunction(request.function):
            loop = request.getfixturevalue("_own_loop")
            if suite in _VIRTUAL:
                patch.setattr(time, "monotonic", loop.time)
                patch.setattr(time, "time_ns", lambda: round((WALL_S + loop.time()) * 1e9))
        yield
    request.node.funcargs.clear()
    gc.collect()
    gc.freeze()  # what survives is not searched again after each later test


@pytest.fixture
async def _own_loop():
    yield asyncio.get_running_loop()
    if tasks := asyncio.all_tasks() - {asyncio.current_task()}:
        _, running = await asyncio.wait(tasks, timeout=10)  # cancelled ones may need some turns
        assert not running, "the test leaves tasks running"


def _refuse(*_arguments, **_options):
    pytest.fail("a test that needs a socket or a process belongs in tests/system")
