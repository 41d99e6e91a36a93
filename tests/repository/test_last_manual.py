"""What the last release's manual shows is still there, or the changelog names it as code.

test_recorded_answers.py compares the keys of that release's HTTP answers.
"""

import re
import shutil

import pytest

import dwcp
from tests.harness.markdown import inline_code
from tests.harness.reference import PAGES, renewed
from tests.harness.releases import PREVIOUS, cached_release
from tests.harness.repository import ROOT
from tests.harness.upgrade import shown_names
from tests.harness.upgrade.shown_names import lost, reference_names

NAMING_PAGES = [page for page in PAGES if page.name != "limits.md"]
REMEDY = "keep these, or give each a line with its replacement in CHANGELOG.md"


@pytest.fixture(scope="module")
def released():
    return cached_release(PREVIOUS).root


def unannounced(names):
    """Return the names that the changelog's section of today's version does not have."""
    sections = (ROOT / "CHANGELOG.md").read_text().split("\n## ")
    (section,) = (text for text in sections if text.startswith(f"[{dwcp.__version__}]"))
    code = "\n".join(inline_code(section))
    return sorted(
        name for name in names if not re.search(rf"(?<![\w-]){re.escape(name[-1])}(?![\w-])", code)
    )


@pytest.mark.parametrize("page", NAMING_PAGES, ids=lambda page: page.name)
def test_the_reference_has_lost_nothing_unannounced(released, page):
    before = reference_names(page.name, (released / page.relative_to(ROOT)).read_text())
    today = reference_names(page.name, renewed(page))

    assert len(before) > 5
    assert unannounced(lost(before, today)) == [], REMEDY


def test_no_import_fails_unannounced(released):
    before = shown_names.imported_names(released)
    today = set(shown_names.importable(before))

    assert ("import", "dwcp_client.Client") in before
    assert unannounced(lost(before, today)) == [], REMEDY


def test_no_key_header_or_variable_has_left_the_source_unannounced(released):
    before = shown_names.code_words(released) & shown_names.source_words(released)

    assert ("word", "follows_from") in before
    assert unannounced(lost(before, shown_names.source_words(ROOT))) == [], REMEDY


@pytest.mark.skipif(not shutil.which("go"), reason="Go is not installed")
def test_no_go_export_has_changed_unannounced(released):
    before = shown_names.go_names(released)

    assert ("go", "dwcp.Client struct", "Client") in before
    assert unannounced(lost(before, shown_names.go_names(ROOT))) == [], REMEDY


@pytest.mark.parametrize(
    ("page", "shown", "name"),
    [
        ("commands.md", "### dwcp kv locks", ("command", "dwcp kv locks")),
        ("commands.md", "| `--if-absent`", ("command", "dwcp state put", "--if-absent")),
        ("configuration.md", "| `kafka.port`", ("setting", "kafka.port")),
        ("http.md", "| `GET /audit`", ("route", "GET /audit")),
        ("python.md", "### Client.renew", ("python", "Client.renew")),
        ("python.md", "- `staleness_s", ("python", "Entity", "staleness_s")),
        ("status.md", "| `dwcp_healthy`", ("metric", "dwcp_healthy")),
        ("status.md", "| `link_down`", ("kind", "link_down")),
    ],
)
def test_a_renaming_is_noticed(page, shown, name):
    text = (ROOT / "docs/reference" / page).read_text()
    word = re.findall(r"\w+", shown)[-1]
    renamed = text.replace(shown, shown.replace(word, "other"))

    assert name in unannounced(lost(reference_names(page, text), reference_names(page, renamed)))
