"""`kafka.client.ca_files` never falls back to the system's authorities."""

import pytest

from dwcp.config.kafka_client import KafkaClientConfig
from dwcp.config.key_stores import broker_context
from schemas.errors import ConfigError


@pytest.mark.parametrize(
    ("pattern", "text"),
    [("*.pem", "no file matches"), ("\0/*", "no file matches"), ("*", "ca.password.*not a PEM")],
)
def test_a_pattern_without_certificates_is_refused(tmp_path, pattern, text):
    (tmp_path / "ca.password").write_text("secret")
    (tmp_path / "..data").mkdir()
    client = KafkaClientConfig(security_protocol="SSL", ca_files=[f"{tmp_path}/{pattern}"])

    with pytest.raises(ConfigError, match=f"kafka.client.ca_files.*{text}"):
        broker_context("kafka.client", client)
