"""A pytest plugin that keeps tests apart, and quick tests off the network and the wall clock."""

import asyncio
import contextlib
import gc
import inspect
import logging
import os
import socket
import subprocess
import sys
from unittest import mock

import click
import pytest
import structlog

from dwcp.node.logs import _QUIET
from tests.harness.virtual_time import VirtualTimeLoop, virtual_clocks

_VIRTUAL = ("unit", "simulation")
_START_PROCESS = subprocess.Popen.__init__
_CONFIGURE_LOGS = structlog.configure
_HELP_OPTION = click.Command.get_help_option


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
    # A command owns its process, and many tests run one in ours.
    with _own_environment(), _own_logs(), pytest.MonkeyPatch.context() as patch:
        _forget_help_options(patch)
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


@contextlib.contextmanager
def _own_environment():
    """Unlike `patch.dict`, never empty it: the servers' thread may be starting a process."""
    before = dict(os.environ)
    try:
        yield
    finally:
        for name in os.environ.keys() - before.keys():
            del os.environ[name]
        os.environ.update(before.items() - os.environ.items())


@contextlib.contextmanager
def _own_logs():
    """Undo `configure_logs` after the block."""

    def configure(*arguments, **options):
        # A cached logger would keep its level and its stream, and escape `capture_logs` for ever.
        _CONFIGURE_LOGS(*arguments, **options | {"cache_logger_on_first_use": False})

    config, crash_hook = structlog.get_config(), sys.excepthook
    levels = {name: logging.getLogger(name).level for name in _QUIET}
    try:
        with mock.patch.object(structlog, "configure", configure):
            yield
    finally:
        _CONFIGURE_LOGS(**config)
        sys.excepthook = crash_hook
        for name, level in levels.items():
            logging.getLogger(name).setLevel(level)


def _forget_help_options(patch):
    """Click keeps a command's first help option, which lacks `-h` if that ran outside `dwcp`."""

    def get_help_option(command, context):
        patch.setattr(command, "_help_option", command._help_option)  # for the undoing
        return _HELP_OPTION(command, context)

    patch.setattr(click.Command, "get_help_option", get_help_option)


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
