"""The recorded public surface of each release.

An entry is `KIND SUBJECT` or `KIND SUBJECT: DETAIL`. The files have several details a line.
"""

import re
import textwrap
from collections import defaultdict
from pathlib import Path

from tests.harness.releases import FIRST

FOLDER = Path(__file__).with_name("releases")
OBSERVED_KINDS = ("json ", "metric ")
# What the first release reported about mechanisms that are gone.
RETIRED = (
    *("choices", "dictionary_hits", "forgotten", "window_restarts", "zstd_levels", "zstd_units"),
    *("dictionaries", "evicted_by_peers", "documents", "is_holding"),
)
# What `merge_rules` of the status said about the regions' agreement,
# and the demo's wait for that; see docs/releases/0.9.0.md.
AGREEMENT_KEYS = ("setting", "unswitched", "waiting_for", "troubles")
_AGREEMENT = re.compile(
    rf"json (GET /overview: \.merge_rules|.*\.merge_rules\.({'|'.join(AGREEMENT_KEYS)}))\b"
    r"|\w+ dwcp\.demo\.cluster\.DemoCluster\.wait_for_rules\b"
)


def save_surface(commit, entries):
    details = defaultdict(list)
    for entry in sorted(entries):
        subject, _, detail = entry.partition(": ")
        details[subject].append(detail)
    lines = []
    for subject, values in details.items():
        wrapped = textwrap.wrap(" ".join(values), 200, break_on_hyphens=False)
        lines += [f"{subject}: {part}" for part in wrapped] or [subject]
    (FOLDER / f"{commit}.txt").write_text("\n".join(lines) + "\n")


def load_surface(commit):
    entries = set()
    for line in (FOLDER / f"{commit}.txt").read_text().splitlines():
        subject, _, details = line.partition(": ")
        entries.update([f"{subject}: {detail}" for detail in details.split()] or [subject])
    entries = {entry for entry in entries if not _AGREEMENT.match(entry)}
    return {entry for entry in entries if not (commit == FIRST and _is_retired(entry))}


def _is_retired(entry):
    pattern = rf"(\.|dwcp_hde_)({'|'.join(RETIRED)})\b"
    return entry.startswith(OBSERVED_KINDS) and re.search(pattern, entry)
