"""A node in compliance mode names all that it lacks."""

import copy
import json
from functools import reduce
from typing import Any

import pytest

from dwcp.config.compliance import check_kafka, plain_addresses
from dwcp.config.encryption import add_master_key
from dwcp.config.region import config_problems, load_config, parse_config
from dwcp.node.region_node import RegionNode
from schemas.errors import ConfigError
from tests.harness.certs import CLUSTER, Certificates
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


@pytest.fixture
def whole(tmp_path):
    """A file's content that passes `dwcp config check`."""
    files = Certificates(tmp_path).files("eu-west")
    tls = {"ca": str(files.ca), "cert": str(files.cert), "key": str(files.key)}
    add_master_key(tmp_path / "keys.json")
    return WHOLE | {
        "cluster": CLUSTER,
        "kafka": {"bootstrap": "kafka.invalid:9093", "client": {"security_protocol": "SSL"}},
        "link": {"tls": tls},
        "web": {"tls": tls},
        "encryption": {"keys": str(tmp_path / "keys.json"), "key_spaces": ["patients"]},
    }


def refused_fields(folder, content):
    (path := folder / "region.yaml").write_text(json.dumps(content))
    load_config(path)  # a node starts with it
    return [problem.field for problem in config_problems(path)]


def with_address(content, field, url):
    content = copy.deepcopy(content)
    *sections, name = field.split(".")
    section = reduce(lambda parent, key: parent.setdefault(key, {}), sections, content)
    section[name] = url
    if name == "token_url":
        section |= {"client_id": "dwcp", "client_secret": {"env": "SECRET"}}
        section["audience"] = "http://compute.example.com"
    if sections[0] == "kafka":
        content["kafka"]["client"] |= {
            "security_protocol": "SASL_SSL",
            "sasl_mechanism": "OAUTHBEARER",
        }
    return content


@pytest.mark.parametrize(
    "field",
    [
        "web.advertise",
        "web.regions.us-east",
        "web.demo",
        "kafka.client.oauth.token_url",
        "state.schema_registry.oauth.token_url",
        "mirror.schema_registry.oauth.token_url",
    ],
)
def test_the_check_fails_for_a_plain_address_with_which_a_node_starts(tmp_path, whole, field):
    for scheme, expected in (("https", []), ("http", [field]), ("HTTP", [field])):
        content = with_address(whole, field, f"{scheme}://eu.example.com")
        assert refused_fields(tmp_path, content) == expected
    assert refused_fields(tmp_path, content | {"compliance": False}) == []


def test_a_plain_endpoint_of_sts_is_named_without_its_secrets():
    client = {"security_protocol": "SASL_SSL", "sasl_mechanism": "AWS_MSK_IAM"}
    environ = {"AWS_ENDPOINT_URL_STS": "http://dwcp:s3cret@localhost/?key=s3cret"}
    assert not [*plain_addresses(parse_config(WHOLE), environ)]

    (error,) = plain_addresses(parse_config(WHOLE | {"kafka": {"client": client}}), environ)
    assert (error.field, error.value) == ("AWS_ENDPOINT_URL_STS", "http://localhost/")


async def test_a_node_with_a_plain_address_is_degraded(whole):
    content = with_address(whole, "web.regions.us-east", "http://eu.example.com")
    problems = RegionNode(parse_config(content)).verdict()["problems"]

    (problem,) = (row for row in problems if row["kind"] == "plain_address")
    assert problem["severity"] == "degraded"
    assert "web.regions.us-east is the plain address http://eu.example.com" in problem["cause"]
