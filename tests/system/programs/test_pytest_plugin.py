"""A test outside the checkout gets linked regions from `dwcp.testing`."""

from tests.harness.plugin import run_example


def test_without_an_engine_the_example_runs_on_the_embedded_kafka(tmp_path):
    output = run_example(tmp_path, DOCKER_HOST=f"unix://{tmp_path}/none")

    assert "back end: embedded (no container engine answers)" in output
