"""A node in compliance mode names all that it lacks."""

from typing import Any

import pytest

from dwcp.config.compliance import check_kafka
from dwcp.config.region import parse_config
from schemas.errors import ConfigError
from tests.harness.compliance import WHOLE


def test_a_node_that_has_everything_may_start() -> None:
    assert parse_config(WHOLE).compliance
    check_kafka(3, [{"kind": "client-id", "name": None, "producer_byte_rate": 1e6}])


@pytest.mark.parametrize(
    ("section", "value", "name"),
    [
        ("link", {"plain": True}, "link.tls"),
        ("web", {"read_token": {"env": "T"}}, "web.tls"),
        ("web", {"tls": {"cert": "a.pem", "key": "a.key"}}, "web.read_token and web.write_token"),
        ("kafka", {}, "kafka.client.security_protocol"),
        ("mirror", {"schema_registry": {"url": "http://10.0.0.1"}}, "mirror.schema_registry.url"),
        ("encryption", {}, "encryption.keys"),
        ("residency", {}, "residency.topics"),
        ("fallback", {"kafka": {"us-east": {"bootstrap": "k:9093"}}}, "remove fallback.kafka"),
    ],
)
def test_what_the_configuration_lacks_is_named(
    section: str, value: dict[str, Any], name: str
) -> None:
    with pytest.raises(ConfigError, match=f"this node lacks.*{name}"):
        parse_config(WHOLE | {section: value})


def test_what_kafka_lacks_is_named() -> None:
    with pytest.raises(ConfigError, match=r"replication factor 3 \(it is 1\); a default client"):
        check_kafka(1, [{"kind": "client-id", "name": "billing", "producer_byte_rate": 1e6}])
