"""A pytest plugin that keeps tests apart, and quick tests off the network and the wall clock."""

import asyncio
import contextlib
import gc
import inspect
import os
import socket
import subprocess

import pytest

from tests.harness.virtual_time import VirtualTimeLoop, virtual_clocks

_VIRTUAL = ("unit", "simulation")
_START_PROCESS = subprocess.Popen.__init__


def _suite(item):
    """Return the folder below `tests` that a test is in."""
    return item.nodeid.removeprefix("tests/").partition("/")[0]


def pytest_asyncio_loop_factories(item):
    return {"loop": VirtualTimeLoop if _suite(item) in _VIRTUAL else asyncio.new_event_loop}


def pytest_configure():
    gc.set_threshold(100_000)  # as in a node


def pytest_collection_finish():
    gc.collect()
    gc.freeze()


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
            patch.setattr(subprocess.Popen, "__init__", _refuse_process)
            # Loading the machine's CA certificates takes 0.1 s for each TLS context.
            patch.setenv("SSL_CERT_FILE", os.devnull)
        if inspect.iscoroutinefunction(request.function):
            request.getfixturevalue("_own_loop")
        yield
    if request.node.funcargs:  # None after Ctrl-C
        request.node.funcargs.clear()
    gc.collect()
    gc.freeze()  # what survives is not searched again after each later test


@pytest.fixture
async def _own_loop():
    loop = asyncio.get_running_loop()
    with virtual_clocks(loop) if isinstance(loop, VirtualTimeLoop) else contextlib.nullcontext():
        yield
        if tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            _, running = await asyncio.wait(tasks, timeout=60)  # cancelled ones may need time
            assert not running, "the test leaves tasks running"


def _refuse_process(process, args, *arguments, **options):
    # From Python 3.12 on, Hypothesis asks this once, when it explains a failure.
    if args != ["git", "rev-parse", "--show-toplevel"]:
        _refuse()
    _START_PROCESS(process, args, *arguments, **options)


def _refuse(*_arguments, **_options):
    pytest.fail("a test that needs a socket or a process belongs in tests/system")
