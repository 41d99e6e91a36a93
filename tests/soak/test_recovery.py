"""A link carries data again after its path was cut, over the emulated WAN, on a quiet machine.

`benchmarks.link.recovery` measures how soon. That varies with the kernel's retransmission timeouts.
"""

from pathlib import Path

import pytest

from benchmarks.link.encryption import make_certificates
from benchmarks.link.recovery import measure_once
from benchmarks.wan.emulator import why_missing

pytestmark = [
    pytest.mark.skipif(why_missing() is not None, reason=str(why_missing())),
]

WATCHED_S = 4.0


@pytest.mark.parametrize("cut_s", [2.8, 4.4, 7.2])  # outlived; between two silences; dialled anew
def test_a_session_is_back_soon_after_its_path(tmp_path: Path, cut_s: float) -> None:
    make_certificates(tmp_path / "certs")
    found = measure_once(cut_s, WATCHED_S, tmp_path / "certs")

    assert found["back"] is not None, found
    assert found["before_mbit_s"] > 10, found
