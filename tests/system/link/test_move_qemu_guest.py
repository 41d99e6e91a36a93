"""A running QEMU guest moves, and exactly one runs, whatever breaks."""

import pytest

from benchmarks import guest_kills
from streams.move.model.phases import Phase
from tests.harness.guest import why_missing

MISSING = why_missing()


@pytest.mark.timeout(900)  # software emulation is slow on a busy machine
@pytest.mark.skipif(MISSING is not None, reason=str(MISSING))
@pytest.mark.long("test_move_guest.py, whose guests run no Linux")
def test_a_guest_moves_there_and_back_under_faults_with_all_its_writes():
    faults = [
        ("target killed", Phase.DISKS),
        ("source killed", Phase.SWITCHOVER),
        ("source killed", Phase.HANDOVER),
    ]

    rows = guest_kills.run(faults, seed=1, is_linux=True, is_proxied=True)

    assert [row for row in rows if any(row[verdict] for verdict in guest_kills.VERDICTS)] == []
