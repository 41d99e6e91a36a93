"""Each section of docs/recovery begins with what DWCP prints, and the source has those words."""

import functools
import re
from typing import Final

import pytest

from tests.harness.markdown import fenced
from tests.harness.repository import ROOT, shipped_files, text_of

SECTIONS: Final = {
    heading: body
    for page in sorted(ROOT.glob("docs/recovery/*.md"))
    for section in re.split(r"\n###? ", text_of(page))[1:]
    for heading, _, body in [section.partition("\n\n")]
    if body
}
# What a message gets from its variables: the pages' example names, numbers, and prefixes.
_VALUES: Final = re.compile(
    r"\.\.\.|  +|[:(),/\n]|\d+|dwcp\.[\w.]+|eu-west|us-east|orders|scheduler|kB/s"
    r"|\b(?:warning|unknown|degraded|failed)(?=:)"
)


@functools.cache
def source() -> str:
    """Return the product's source, with the lines of each long string joined."""
    text = "\n".join(text_of(path) for path in shipped_files() if path.suffix == ".py")
    return re.sub(r"[\"']\n\s*f?[\"']", "", text)


@pytest.mark.parametrize("heading", SECTIONS)
def test_a_section_begins_with_real_output(heading):
    body = SECTIONS[heading]
    assert re.match(r"Status shows nothing|(.*:\n\n)?```text", body)

    parts = [
        part.strip(" .;") for quote in fenced(body, "text")[:1] for part in _VALUES.split(quote)
    ]
    assert [part for part in parts if part not in source()] == []
