"""A pytest plugin: the mark `long_except` names the cases of a test that CI runs.

The other cases are `long`. A name is a case's id, or a glob such as `"direct-*"`.
"""

from fnmatch import fnmatchcase

import pytest


def pytest_configure(config):
    config.addinivalue_line("markers", "long_except(*ids): the test's other cases are `long`")


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem():
    """Only here are all cases of a test together, whichever of them the command line selects."""
    cases = yield
    if isinstance(cases, list) and cases and (mark := cases[0].get_closest_marker("long_except")):
        quick_cases = {case for pattern in mark.args for case in _matching(cases, pattern)}
        for case in set(cases) - quick_cases:
            case.add_marker(pytest.mark.long(f"its cases {', '.join(mark.args)}"))
    return cases


def _matching(cases, pattern):
    """A renamed case must not take its test out of CI unnoticed."""
    matching = [case for case in cases if fnmatchcase(case.callspec.id, pattern)]
    if not matching:
        ids = [case.callspec.id for case in cases]
        test = cases[0].originalname
        pytest.fail(f"{test}: long_except names {pattern!r}; choose from {ids}", pytrace=False)
    return matching
