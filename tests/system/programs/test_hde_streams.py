"""Named streams repeat from their seed, and have every entity first."""

import hashlib
import itertools
import os
from pathlib import Path

import pytest

from benchmarks.hde.bench import changes_of
from benchmarks.hde.streams import Plan, open_stream
from schemas.errors import ConfigError

ROOT = Path(__file__).parents[3]
DATA = Path(os.environ.get("DWCP_DATA", ROOT / "../shared/data"))
LONG = pytest.mark.long("the synthetic streams")
SYNTHETIC = ["synthetic-vm", "synthetic-node", "synthetic-pod"]
REAL = [
    pytest.param(
        name,
        marks=[LONG, pytest.mark.skipif(not DATA.is_dir(), reason="no test data: set DWCP_DATA")],
    )
    for name in ("vm", "node", "pod")
]


def sha256(name: str, seed: int) -> str:
    plan = Plan(entity_count=50, event_count=200, seed=seed, data=DATA)
    changes = list(changes_of(open_stream(name, plan)))
    assert len(changes) == 200
    assert len({change["entity_id"] for change in itertools.islice(changes, 50)}) == 50
    return hashlib.sha256(repr(changes).encode()).hexdigest()


@pytest.mark.parametrize("name", [*SYNTHETIC, *REAL])
def test_a_stream_repeats_from_its_seed(name: str) -> None:
    assert sha256(name, 1) == sha256(name, 1) != sha256(name, 2)


def test_what_cannot_be_is_named(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"stream = 'blimp': give one of vm, node"):
        open_stream("blimp", Plan())
    with pytest.raises(ConfigError, match="entity_count = 0"):
        open_stream("synthetic-vm", Plan(entity_count=0))
    with pytest.raises(ConfigError, match=r"missing: .*bitbrains-vm"):
        next(open_stream("vm", Plan(data=tmp_path)))
