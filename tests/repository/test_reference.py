"""The generated parts of docs/reference say what the code declares."""

import re
from enum import StrEnum

import pytest

from streams.web.api.operation import all_operations
from tests.harness.reference import PAGES, filled, renewed, written
from tests.harness.reference._docstrings import member_meanings
from tests.harness.reference.commands import PARTS
from tests.harness.reference.http import error_rows
from tests.harness.reference.limits import amount
from tests.harness.repository import python_files, text_of

PAGE = "Before\n<!-- generated: sizes -->\nstale\n<!-- end generated -->\nafter\n"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_a_page_is_current(page):
    is_current = page.read_text() == renewed(page)  # pytest would take long over their diff

    assert is_current, "renew it: .venv/bin/python -m tests.harness.reference"


def test_only_the_marked_part_is_replaced():
    text = filled(PAGE, {"sizes": lambda: r"a \1 b"})

    assert text == PAGE.replace("stale", "\na \\1 b\n")
    assert written(text).split() == ["Before", "after"]


@pytest.mark.parametrize("names", [[], ["sizes", "colours"]])
def test_a_page_must_mark_exactly_the_parts_of_its_module(names):
    with pytest.raises(ValueError, match="the page marks"):
        filled(PAGE, dict.fromkeys(names, str))


class Colour(StrEnum):
    RED = "red"
    """Stop."""
    GREEN = "green"  # a comment is not published


def test_a_member_without_a_docstring_is_refused():
    with pytest.raises(ValueError, match="below GREEN of Colour"):
        member_meanings(Colour)


def test_no_terminal_s_width_changes_the_commands(monkeypatch):
    texts = set()
    for columns in ("40", "200"):
        monkeypatch.setenv("COLUMNS", columns)
        texts.add(PARTS["commands"]())

    assert len(texts) == 1


@pytest.mark.parametrize(
    ("name", "value", "text"),
    [
        ("record.bytes", 1 << 20, "1 MiB"),
        ("record.deadletter_bytes", 900_000, "900,000 bytes"),
        ("http.wait_s", 5.0, "5 s"),
        ("keys.sessions", 10_000, "10,000"),
    ],
)
def test_a_limit_has_the_unit_of_its_name(name, value, text):
    assert amount(name, value) == text


def test_errors_that_routes_name_are_listed_with_their_status():
    source = "".join(map(text_of, python_files("streams")))
    answered = {(int(code), name) for code, name in re.findall(r'\(\s*([45]\d\d), "(\w+)"', source)}
    described = {
        (status, name)
        for operation in all_operations()
        for status, answer in operation.answers.items()
        for name in re.findall(r"`([A-Z][a-z]\w+)`", answer.text)
        if status >= 400
    }

    assert len(answered) > 10
    assert len(described) > 10
    assert answered | described <= {(status, reason) for status, reason, _ in error_rows()}
