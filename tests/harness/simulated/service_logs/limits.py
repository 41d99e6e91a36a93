"""Marks for the two cases in which a service log falls short of its model. No entry is lost."""

import pytest

from tests.harness.oracles.service_log import BrokenPromiseError


def _known_limit(promise, reason):
    error = pytest.RaisesExc(BrokenPromiseError, match=promise)
    return pytest.mark.xfail(raises=error, reason=reason, strict=True)


# See "Stranded entries" in docs/recovery/consensus.md.
HIDDEN_OVERWRITE = _known_limit(
    "stranded ranges are exact",
    "an entry was overwritten only inside a snapshot, so the stranded range begins too late",
)
# A trim passed a target that was away. The records after that gap might be stranded, so they stay.
RECORDS_AFTER_GAP = _known_limit(
    "topics are trimmed", "a copy of a former origin's topic cannot judge its records after a gap"
)
