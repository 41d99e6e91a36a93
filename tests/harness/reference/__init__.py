"""The generated parts of docs/reference. `python -m tests.harness.reference` renews them.

The module NAME.py of this package serves the page NAME.md, unless NAME begins with an underscore.
Its `PARTS` maps the name of each part to a function that returns the part's Markdown. The page says
where a part goes, and all else on the page is written by hand:

    <!-- generated: routes -->
    <!-- end generated -->

These modules only lay out. What a thing means is declared in the source, beside the thing.
"""

import importlib
import pkgutil
import re
from collections.abc import Callable, Mapping
from pathlib import Path

from tests.harness.repository import ROOT

PAGES = [
    ROOT / f"docs/reference/{module.name}.md"
    for module in pkgutil.iter_modules(__path__)
    if not module.name.startswith("_")
]
_PART = re.compile(r"<!-- generated: ([^\n]+) -->\n.*?<!-- end generated -->", re.DOTALL)


def renewed(page: Path) -> str:
    """Return the text that a page should have."""
    module = importlib.import_module(f"{__name__}.{page.stem}")
    return filled(page.read_text(), module.PARTS)


def filled(text: str, parts: Mapping[str, Callable[[], str]]) -> str:
    """Return a page's text with each part generated anew."""
    marked = _PART.findall(text)
    if sorted(marked) != sorted(parts):
        raise ValueError(
            f"the page marks {marked}, but its module has {list(parts)}: give each part the lines "
            "`<!-- generated: NAME -->` and `<!-- end generated -->`"
        )

    def generate(match: re.Match[str]) -> str:
        name = match[1]
        return f"<!-- generated: {name} -->\n\n{parts[name]().strip()}\n\n<!-- end generated -->"

    return _PART.sub(generate, text)


def written(text: str) -> str:
    """Return a page's text without its generated parts."""
    return _PART.sub("", text)
