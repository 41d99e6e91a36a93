"""The generated parts of docs/reference say what the code declares."""

import pytest

from tests.harness.reference import PAGES, filled, renewed, written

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
