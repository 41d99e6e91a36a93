"""A pytest plugin: with `--fail-on-skip`, a skip that is not listed here fails the run."""

import re

import pytest

from tests.harness.repository import ROOT

# Patterns for the reason of a skip.
EXPECTED = [
    # Contract tests of behaviour that only real Kafka has; their Kafka variants run.
    "a log in memory returns all that is new",
    "(is|are) Kafka's$",
    "this kind of installation keeps no wheel",  # the kind `wheel` runs that test
    # What `.ci/install-tools` cannot provide.
    "this kernel is older than",
    "no container engine: ",
    "this machine has no IPv6",
]
if not (ROOT / "../shared/data").is_dir():  # the recorded data sets are not in the repository
    EXPECTED += ["shared/data", "set DWCP_DATA", r"empty parameter set.*\bpath\b"]


def pytest_addoption(parser):
    parser.addoption("--fail-on-skip", action="store_true", help="fail on an unexpected skip")


def _unexpected_skips(config):
    if not config.getoption("--fail-on-skip") or hasattr(config, "workerinput"):
        return []
    reports = config.pluginmanager.get_plugin("terminalreporter").stats.get("skipped", [])
    return [report for report in reports if not re.search("|".join(EXPECTED), report.longrepr[2])]


def pytest_sessionfinish(session):
    if _unexpected_skips(session.config):
        session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED


def pytest_terminal_summary(terminalreporter, config):
    for report in _unexpected_skips(config):
        terminalreporter.line(f"UNEXPECTED SKIP {report.nodeid}: {report.longrepr[2]}", red=True)
