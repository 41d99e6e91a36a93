"""How `dwcp.testing` chooses where Kafka runs."""

from unittest.mock import Mock

import pytest

from dwcp.testing.containers import choose_backend
from schemas.errors import ConfigError


def test_without_an_engine_only_auto_falls_back(monkeypatch, tmp_path):
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/none")

    assert choose_backend("auto") == ("embedded", "no container engine answers")
    with pytest.raises(ConfigError, match="no container engine"):
        choose_backend("containers")


def test_an_engine_is_used_unless_the_environment_says_otherwise(monkeypatch):
    monkeypatch.setattr("docker.from_env", Mock())
    monkeypatch.setenv("DWCP_TEST_BACKEND", "embedded")

    assert (choose_backend("auto")[0], choose_backend(None)[0]) == ("containers", "embedded")
