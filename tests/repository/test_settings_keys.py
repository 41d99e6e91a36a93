"""Every key of `dwcp.settings` has a declared prefix."""

import ast
import json
import re

from streams.settings_keys import kind_of
from streams.topics import SETTINGS
from tests.harness.repository import PACKAGES, ROOT, name_of, nodes_of, python_files

SOURCES = [path for path in python_files(*PACKAGES) if name_of(path) != "streams/settings_keys.py"]
# Texts that look like a prefix, and what they begin instead.
OTHER_PREFIXES = {
    "vote/": "the rest of a key under `beginning/`",
    "partition/": "likewise",
    "meaning/": "the rest of a key under `schemas/`",
    "wanted/": "likewise",
    "bucket/": "a key of `dwcp.snapshots`",
    "origin/": "likewise",
    "preview/": "likewise",
    "subject/": "a key of `dwcp.keys`",
    "dwcp-accounts/": "a consensus key of lent resources",
    "grants/": "an id of lent resources",
    "offers/": "likewise",
    "requests/": "likewise",
    "failback/": "part of a key of `dwcp.mirror`",
    "log/": "a path in the demo",
    "s/": "the plural in a registry's URL",
}


def spelled_prefixes(path):
    """Yield the strings, and the parts of f-strings, that are a word and a slash."""
    for node in nodes_of(path, r"""[a-z]/["'{]"""):
        if isinstance(node, ast.Constant) and isinstance(node.value, str | bytes):
            text = node.value if isinstance(node.value, str) else node.value.decode("latin-1")
            if re.fullmatch(r"[a-z][a-z0-9_-]*/", text):
                yield text


def test_no_prefix_is_spelled_outside_its_declaration():
    undeclared = [
        f"{name_of(path)}: {text}"
        for path in SOURCES
        for text in spelled_prefixes(path)
        if text not in OTHER_PREFIXES
    ]

    assert not undeclared, "use a member of `SettingPrefix`, or else list it in OTHER_PREFIXES"


def test_every_key_that_a_release_has_stored_is_declared():
    recordings = (ROOT / "tests/unit/formats").glob("*/*.jsonl")
    lines = (line for path in recordings for line in path.read_text().splitlines())
    keys = {json.loads(line)[5] for line in lines if line.startswith(f'["record", "{SETTINGS}"')}

    assert keys
    assert not [key for key in keys if kind_of(key) is None]
