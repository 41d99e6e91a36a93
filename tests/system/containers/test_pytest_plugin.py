"""`dwcp.testing` with Kafka in containers."""

import pytest

from tests.harness.plugin import run_example


@pytest.mark.containers
@pytest.mark.timeout(600)
def test_with_an_engine_the_example_runs_on_containers(tmp_path, kafka_image):
    assert "back end: containers" in run_example(tmp_path, DWCP_KAFKA_IMAGE=kafka_image)
