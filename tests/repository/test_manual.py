"""Guides are short, and a test types each of their commands.

test_first_hour.py types every `console` block. An `sh` block needs a test of its own.
"""

import re
from typing import Final

import pytest

from tests.harness.markdown import block_languages, indented_blocks
from tests.harness.repository import ROOT, committed_files, imports_of, name_of, text_of

WORDS_MAX: Final = 1500
NOT_GUIDES: Final = ("docs/reference/", "docs/internals/", "docs/releases/", "docs/benchmarks.md")
GUIDES: Final = [
    name
    for name in map(name_of, committed_files())
    if re.fullmatch(r"docs/.+\.md", name) and not name.startswith(NOT_GUIDES)
]
# The tests that type a page's `sh` blocks.
TYPED_BY: Final = {
    "docs/backup.md": ["tests/system/state/test_service_calls.py"],
    "docs/erasure.md": ["tests/simulation/network/test_security_guides.py"],
    "docs/failover.md": ["tests/soak/test_runbook.py"],
    "docs/installing.md": ["tests/soak/test_installing.py"],
    "docs/kubernetes.md": ["tests/system/programs/test_kubernetes_guide.py"],
    "docs/migrations.md": ["tests/soak/test_growth.py"],
    "docs/mirrormaker.md": ["tests/soak/test_runbook.py"],
    "docs/recovery/consensus.md": ["tests/soak/test_tool_steps.py"],
    "docs/recovery/failback.md": ["tests/soak/test_installing.py"],
    "docs/recovery/operations.md": ["tests/soak/test_tool_steps.py"],
    "docs/recovery/state.md": ["tests/soak/test_disk_restore.py", "tests/soak/test_tool_steps.py"],
    "docs/residency.md": ["tests/simulation/network/test_security_guides.py"],
    "docs/runbook.md": [
        "tests/soak/test_runbook.py",
        "tests/simulation/network/test_linked_runbook.py",
    ],
    "docs/scaling.md": [
        "tests/simulation/network/test_scaling_guide.py",
        "tests/system/programs/test_first_hour.py",
    ],
    "docs/security.md": ["tests/simulation/network/test_security_guides.py"],
    "docs/services/faust.md": ["tests/system/programs/test_service_guides.py"],
    "docs/services/java.md": ["tests/system/programs/test_java_guide.py"],
    "docs/services/moving-vms.md": ["tests/system/programs/test_raft_and_move_guides.py"],
    "docs/services/raft.md": ["tests/system/programs/test_raft_and_move_guides.py"],
    "docs/services/testing.md": ["tests/system/programs/test_service_guides.py"],
    "docs/tables.md": ["tests/simulation/test_table_standby.py"],
}
UNTYPED_LANGUAGES: Final = {"", "bash", "shell"}


@pytest.mark.parametrize("guide", GUIDES)
def test_a_guide_is_short(guide):
    word_count = len(text_of(ROOT / guide).split())

    assert word_count <= WORDS_MAX, "move something or leave it out; do not pack the sentences"


@pytest.mark.parametrize("guide", GUIDES)
def test_a_guide_has_no_block_that_tests_overlook(guide):
    text = text_of(ROOT / guide)
    remedy = "fence commands as `console` or `sh`, and output as `text`"

    assert indented_blocks(text) == [], remedy
    assert UNTYPED_LANGUAGES.isdisjoint(block_languages(text)), remedy


@pytest.mark.parametrize("guide", sorted({*GUIDES, *TYPED_BY}))
def test_a_guide_with_sh_blocks_has_a_test_that_types_them(guide):
    has_sh_blocks = "sh" in block_languages(text_of(ROOT / guide))

    assert has_sh_blocks == (guide in TYPED_BY)


@pytest.mark.parametrize(
    ("guide", "test"), [(guide, test) for guide, tests in TYPED_BY.items() for test in tests]
)
def test_the_test_of_a_guide_names_it(guide, test):
    imported = (ROOT / f"{module.replace('.', '/')}.py" for module in imports_of(ROOT / test))
    harness = [path for path in imported if path.is_relative_to(ROOT / "tests") and path.exists()]
    source = "".join(map(text_of, [ROOT / test, *harness]))

    assert re.search(rf'["/]{re.escape((ROOT / guide).name)}"', source)


@pytest.mark.parametrize(
    ("text", "block_count"),
    [
        ("Run:\n\n    dwcp up\n", 1),
        ("1. Run:\n\n       dwcp up\n", 1),
        ("- An item.\n\nRun:\n\n    dwcp up\n", 1),
        ("9. An item.\n10. Another.\n\n    Its second paragraph.\n", 0),
        ("```python\ndef main():\n\n    pass\n```\n", 0),
    ],
)
def test_indented_code_is_told_from_indented_prose(text, block_count):
    assert len(indented_blocks(text)) == block_count
