"""A pytest plugin: `--file-times` prints the wall time and CPU time of each test file."""

import contextlib
import time
from typing import NamedTuple

import psutil
import pytest


class Times(NamedTuple):
    wall_s: float
    own_cpu_s: float
    children_cpu_s: float


def _now():
    own = psutil.Process()
    used = own.cpu_times()
    children_cpu_s = used.children_user + used.children_system
    for child in own.children(recursive=True):  # the system counts only those that have ended
        with contextlib.suppress(psutil.Error):
            children_cpu_s += sum(child.cpu_times()[:4])
    return Times(time.monotonic(), used.user + used.system, children_cpu_s)


class _FileTimes:
    """Sends a file's times with its last report, because only reports leave a parallel worker."""

    def __init__(self):
        self._start = None
        self._is_last_of_file = False
        self._rows = []

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item, nextitem):
        self._start = self._start or _now()
        self._is_last_of_file = nextitem is None or nextitem.path != item.path
        return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call):
        report = yield
        if call.when == "teardown" and self._is_last_of_file:
            report.file_times = [
                end - start for start, end in zip(self._start, _now(), strict=True)
            ]
            self._start = None
        return report

    def pytest_runtest_logreport(self, report):
        if hasattr(report, "file_times"):
            self._rows.append((Times(*report.file_times), report.fspath))

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_terminal_summary(self, terminalreporter):
        """Print before the failures, so that those stay at the end of the log."""
        if self._rows:
            total = Times(*map(sum, zip(*(times for times, _ in self._rows), strict=True)))
            terminalreporter.section("seconds: wall, CPU of pytest, CPU of its children")
            for times, name in [*sorted(self._rows), (total, "total")]:
                columns = "".join(f"{seconds:8.1f}" for seconds in times)
                terminalreporter.line(f"{columns}  {name}")
        return (yield)


def pytest_addoption(parser):
    parser.addoption("--file-times", action="store_true", help="print each file's time")


def pytest_configure(config):
    if config.getoption("--file-times"):
        config.pluginmanager.register(_FileTimes())
