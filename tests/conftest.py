"""Fixtures for all suites; helpers to import live in `tests/harness/`."""

import os
from unittest.mock import patch

from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from tests.harness.broker_pool import broker_pool
from tests.harness.kafka import kafka_broker
from tests.harness.kafka_versions import CHOSEN_KAFKA, use_chosen_kafka

__all__ = ["broker_pool", "kafka_broker"]
pytest_plugins = [
    "tests.harness.file_times",
    "tests.harness.isolation",
    "tests.harness.long_cases",
    "tests.harness.skips",
]

# Seeded, so that a run fails only for a change; `--hypothesis-profile=soak` draws new examples.
settings.register_profile("soak", deadline=None, print_blob=True, max_examples=500)
settings.register_profile(
    "seeded",
    deadline=None,
    max_examples=40,
    derandomize=True,
    database=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("seeded")
# Hypothesis also draws constants of the modules that are loaded, which differ from run to run.
patch.object(providers, "_get_local_constants", lambda: providers._local_constants).start()


def pytest_configure(config) -> None:
    """Keep parallel workers' ports apart, and let `make test-kafka` choose Kafka's version."""
    config.addinivalue_line(
        "markers", "long(covered_by=None): run by `make release-check`, not in CI"
    )
    if worker := os.environ.get("PYTEST_XDIST_WORKER"):
        # A port looks free until its server has started, and again during a restart. The ranges
        # lie below the one that child processes choose from.
        size = 9_000 // int(os.environ["PYTEST_XDIST_WORKER_COUNT"])
        first = 10_000 + size * int(worker.removeprefix("gw"))
        patch("connectors.embedded.host._PORTS", (first, first + size)).start()
    if CHOSEN_KAFKA:
        use_chosen_kafka()
