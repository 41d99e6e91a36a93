"""Whatever a release offered is still there. Additions are free, unless they are required."""

import shutil

import pytest
import yaml

from dwcp.deprecated.config import OLD_KEYS
from tests.harness.operations import examples
from tests.harness.releases import RELEASES, cached_release
from tests.harness.repository import ROOT
from tests.harness.surface.declared import declared_surface, go_surface
from tests.harness.surface.recorded import OBSERVED_KINDS, load_surface
from tests.harness.upgrade.recorded import released_answers


def subjects(entries, *kinds):
    return {entry.partition(" ")[2] for entry in entries if entry.partition(" ")[0] in kinds}


def declared_today(recorded):
    entries = declared_surface(ROOT, subjects(recorded, "command"), subjects(recorded, "import"))
    return entries | {f"config {key}" for key in OLD_KEYS}


@pytest.mark.parametrize("release", RELEASES)
def test_no_command_flag_setting_route_or_import_is_removed(release):
    recorded = load_surface(release)
    checked_elsewhere = ("required ", "go ", *OBSERVED_KINDS)
    offered = {entry for entry in recorded if not entry.startswith(checked_elsewhere)}

    missing = offered - declared_today(recorded)

    assert not missing, "\n".join(sorted(missing))


@pytest.mark.parametrize("release", RELEASES)
def test_no_released_command_or_function_requires_more(release):
    recorded = load_surface(release)
    released = subjects(recorded, "command", "import", "member")

    newly_required = subjects(declared_today(recorded) - recorded, "required")

    assert [entry for entry in newly_required if entry.partition(": ")[0] in released] == []


@pytest.mark.skipif(not shutil.which("go"), reason="Go is not installed")
def test_nothing_that_the_go_modules_export_is_removed_or_changed():
    recorded = set().union(*map(load_surface, RELEASES))

    missing = subjects(recorded, "go") - subjects(go_surface(ROOT), "go")

    assert not missing, "\n".join(sorted(missing))


@pytest.mark.parametrize("release", released_answers("node"))
def test_the_requests_behind_a_release_s_answers_are_sent_unchanged(release):
    """An example that gained a field would hide that the field is now required."""
    for path in (cached_release(release).root / examples.FOLDER.relative_to(ROOT)).glob("*.yaml"):
        today = {example.name: example.request for example in examples.load(path.stem)[1]}
        entries = yaml.safe_load(path.read_text())
        entries.pop("setup", None)
        for name, entry in entries.items():
            assert today[name] == examples.Example(name, **(entry or {})).request, name


@pytest.mark.parametrize(("page", "names"), [("reference/deprecated.md", OLD_KEYS)])
def test_the_manual_names_what_is_retired_or_deprecated(page, names):
    text = (ROOT / "docs" / page).read_text()

    assert [name for name in names if f"`{name}`" not in text] == []
