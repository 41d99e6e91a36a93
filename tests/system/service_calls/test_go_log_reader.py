"""Go's reader makes of a log with failover what Python's does."""

import os
import subprocess

from tests.harness.failover_vectors import PATH, examples, random_log, text


def test_go_has_the_present_vectors():
    assert PATH.read_text() == text(examples())


def test_go_agrees_on_random_topics(tmp_path):
    path = tmp_path / "vectors.json"
    logs = {f"seed {seed}": random_log(seed) for seed in range(25)}
    logs["snapshot overwrites inherited entries"] = random_log(131, step_count=60)
    path.write_text(text(logs))
    command = ["go", "test", "-count=1", "-run=LogReader"]
    variables = os.environ | {"FAILOVER_VECTORS": str(path)}
    subprocess.run(command, cwd=PATH.parents[1], env=variables, check=True)
