"""Whole files of each kind: properties, a connector's JSON, and Strimzi's two API versions."""

import json
from pathlib import Path

import pytest
import yaml

from dwcp.config.region import load_config
from dwcp.mirrormaker.runner import node_configs
from dwcp.mirrormaker.translation import translate

FILES = {path.name: path.read_text() for path in Path(__file__).with_name("files").iterdir()}
PROPERTIES, CONNECTOR = FILES["secured.properties"], FILES["connector.json"]
V1BETA2, V1 = FILES["strimzi-v1beta2.yaml"], FILES["strimzi-v1.yaml"]


@pytest.mark.parametrize("name", sorted(FILES))
def test_the_yaml_loads_and_lists_every_key(imported, name, tmp_path):
    result = imported(FILES[name])

    assert [*yaml.safe_load_all(result.text.stdout)] == result.json["configs"]
    for document in result.text.stdout.split("\n---\n"):
        (tmp_path / "region.yaml").write_text(document)
        assert load_config(tmp_path / "region.yaml").mirror.sources
    for key, row in result.keys.items():
        assert f"#   {key}\n" in result.text.stdout
        assert row["verdict"] == "used" or (row["note"] and not row["warning"]), row


def test_each_key_of_a_properties_file_is_used_or_not_needed(imported):
    result = imported(PROPERTIES)

    assert [config["region"] for config in result.json["configs"]] == ["dr-site", "primary"]
    assert result.config["kafka"]["bootstrap"] == "kafka-1.west:9093"
    topics = [rule["topic"] for rule in result.config["mirror"]["topics"]]
    assert topics == ["orders", r"payments\..*", "audit-[0-9]{1,3}"]
    assert len(result.having("used")) == 24
    assert result.having("not needed") == {
        "tasks.max",
        "offset.storage.replication.factor",
        "checkpoints.topic.replication.factor",
        "refresh.topics.interval.seconds",
        "DR_site.producer.linger.ms",
    }


def test_a_run_gets_the_secrets_that_the_import_leaves_out(imported, monkeypatch, tmp_path):
    result = imported(PROPERTIES, "--clusters", "DR_site", "--region", "primary=us-east")
    for name in result.json["variables"]:
        monkeypatch.setenv(name, "")  # so that it is removed afterwards
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setattr("dwcp.mirrormaker.processes.free_port", lambda port=1: port)
    translation = translate(result.path, ["DR_site"], {"primary": "us-east"})

    with node_configs(translation, {"web": {"reads_max": 5}}, None) as configs:
        [config] = configs.values()
        source = config.mirror.sources["us-east"].client
        assert source.password.read("") == "s3cret;with spaces=and#more"
        assert source.keystore.password.read("") == "s3cret-keystore"
        assert config.kafka.client.password.read("") == "s3cret-dr"
        assert config.web.reads_max == 5
        assert "s3cret" not in config.model_dump_json() + repr(translation)


@pytest.mark.parametrize("name", sorted(FILES))
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_saved_on_windows(imported, name, encoding):
    saved = FILES[name].replace("\n", "\r\n").encode(encoding)
    assert imported(saved).json == imported(FILES[name]).json


def test_latin_1_as_java_reads_it(imported):
    saved = f"{PROPERTIES}\n# Zürich".encode("latin-1")
    assert imported(saved).json == imported(PROPERTIES).json


def test_a_connector_in_each_of_its_forms(imported):
    settings = json.loads(CONNECTOR)["config"]
    config = imported(CONNECTOR).config
    rule = config["mirror"]["topics"][0]

    assert (rule["topic"], rule["same_name"]) == ("orders", True)
    assert rule["mm2_offsets"] == "connect-offsets"
    assert not config["mirror"]["mirrormaker"]["east"]["heartbeats"]
    assert imported(json.dumps(settings)).config == config
    assert imported("\n".join(f"{key}={value}" for key, value in settings.items())).config == config


@pytest.mark.parametrize(
    ("old", "new", "key"),
    [
        ("MirrorSourceConnector", "MirrorCheckpointConnector", "connector.class"),
        ("converters.ByteArrayConverter", "json.JsonConverter", "value.converter"),
        ('"tasks.max": 4', '"transforms": "rename"', "transforms"),
        ("source.cluster.bootstrap", "source.bootstrap", "source.cluster.bootstrap.servers"),
        ("target.cluster.bootstrap", "target.bootstrap", "target.cluster.bootstrap.servers"),
        ('{\n  "name"', '// a comment\n{"name"', "JSON that begins with `{`"),
        ('"tasks.max": 4,', '"tasks.max": 4', "line 6"),
    ],
)
def test_a_connector_that_cannot_run_is_refused_by_name(imported, old, new, key):
    assert key in imported(CONNECTOR.replace(old, new)).error


def test_strimzi_s_versions_mean_the_same(imported):
    result = imported(V1BETA2)
    source = result.config["mirror"]["sources"]["east"]

    assert imported(V1).config == result.config
    assert source["client"] == {
        "security_protocol": "SASL_SSL",
        "ca": "/etc/dwcp/secrets/east-ca/ca.crt",
        "sasl_mechanism": "SCRAM-SHA-512",
        "username": "mm2",
        "password": {"file": "/etc/dwcp/secrets/east-user/password"},
    }
    assert result.config["kafka"]["client"]["key"] == "/etc/dwcp/secrets/west-user/user.key"
    assert "mount this Secret at /etc/dwcp/secrets/east-user" in result.text.stdout


def test_a_resource_in_a_manifest_or_in_kubectl_s_list(imported):
    config = imported(V1).config
    other = "apiVersion: v1\nkind: Secret\nstringData: {password: s3cret}\n"
    listed = {"apiVersion": "v1", "kind": "List", "items": [yaml.safe_load(V1)]}

    assert imported(f"{other}---\n{V1}").config == config
    assert imported(yaml.safe_dump(listed)).config == config
    assert imported(json.dumps(listed)).config == config
    assert "2 resources" in imported(f"{V1}---\n{V1}").error


def with_login(login):
    resource = yaml.safe_load(V1)
    resource["spec"]["target"]["authentication"] = login
    return yaml.safe_dump(resource)


def test_strimzi_s_oauth_and_custom_logins(imported):
    oauth = {"type": "oauth", "tokenEndpointUri": "https://login.example.com/t", "clientId": "mm2"}
    oauth["clientSecret"] = {"secretName": "oauth", "key": "secret"}
    iam = {
        "sasl.mechanism": "AWS_MSK_IAM",
        "sasl.jaas.config": "software.amazon.msk.auth.iam.IAMLoginModule required;",
    }

    assert imported(with_login(oauth)).config["kafka"]["client"]["oauth"] == {
        "token_url": "https://login.example.com/t",
        "client_id": "mm2",
        "client_secret": {"file": "/etc/dwcp/secrets/oauth/secret"},
    }
    custom = imported(with_login({"type": "custom", "sasl": True, "config": iam}))
    assert custom.config["kafka"]["client"]["sasl_mechanism"] == "AWS_MSK_IAM"
    refreshed = imported(with_login(oauth | {"refreshToken": {"key": "k"}}))
    assert refreshed.having("refused") == {"spec.target.authentication.refreshToken.key"}


@pytest.mark.parametrize(
    ("old", "new", "cause"),
    [
        ("sourceCluster: east", "sourceCluster: north", "east, west"),
        ("tasksMax: 4", "state: paused", "no flow is enabled"),
        ("type: scram-sha-512", "type: ldap", "spec.clusters[0].authentication.type"),
        ("replication.factor: 3", "transforms: drop", "sourceConnector.config.transforms"),
        ("replicas: 2", "replicas: 2\n  replicas: 3", "replicas"),
    ],
)
def test_a_resource_that_cannot_run_is_refused_by_name(imported, old, new, cause):
    assert cause in imported(V1BETA2.replace(old, new)).error
