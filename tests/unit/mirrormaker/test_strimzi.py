"""Slips in a Strimzi resource, and the precedence of its sections."""

from pathlib import Path

import pytest
import yaml

V1BETA2 = (Path(__file__).with_name("files") / "strimzi-v1beta2.yaml").read_text()
SCRAM = {
    "sasl.mechanism": "SCRAM-SHA-256",
    "sasl.jaas.config": "org.apache.kafka.common.security.scram.ScramLoginModule required "
    'username="other" password="s3cret";',
}


@pytest.mark.parametrize(
    ("old", "new", "key"),
    [
        ("topicsPattern", "topicPattern", "spec.mirrors[0].topicPattern"),
        ('"orders|stock-.*"', "[orders]", "spec.mirrors[0].topicsPattern[0]"),
        ('"orders|stock-.*"', "{orders: true}", "spec.mirrors[0].topicsPattern.orders"),
        ("tasksMax: 4", "topicsPattern: a", "spec.mirrors[0].sourceConnector.topicsPattern"),
        ("tasksMax: 4", "replication.factor: 1", "sourceConnector.replication.factor"),
        ("replication.factor: 3", "topicsExcludePattern: a", "config.topicsExcludePattern"),
        ("replicas: 2", "topicsPattern: a", "spec.topicsPattern"),
        ("spec:", "topicsPattern: a\nspec:", "topicsPattern"),
        ("  resources:", "    - topicsExcludePattern: a\n  resources:", "spec.mirrors[1]"),
        ("checkpointConnector", "checkpointsConnector", "spec.mirrors[0].checkpointsConnector"),
        ("      tls: {}", "      tsl: {}", "spec.clusters[1].tsl"),
        ("      tls: {}", "      tls: true", "spec.clusters[1].tls"),
        ("alias: west", "alias: east", "spec.clusters[0] and spec.clusters[1]"),
    ],
)
def test_a_misplaced_key_is_refused_by_name(imported, old, new, key):
    assert key in imported(V1BETA2.replace(old, new)).error


@pytest.mark.parametrize(
    ("old", "new", "key"),
    [
        ('"orders|stock-.*"', "", "spec.mirrors[0].topicsPattern"),
        (
            'groupsPattern: "billing-.*"',
            "topicsExcludePattern: {hr}",
            "spec.mirrors[0].topicsExcludePattern.hr",
        ),
        ("replicas: 2", "replikas: 2", "spec.replikas"),
        (
            "sync.group.offsets.enabled: true",
            "replication.policy.separator: _",
            "spec.mirrors[0].checkpointConnector.config.replication.policy.separator",
        ),
        (
            "  resources:",
            "    - {sourceCluster: west, targetCluster: east, checkpointConnector: {}}\n  rack:",
            "spec.mirrors[1].sourceCluster",
        ),
    ],
)
def test_what_has_no_effect_gets_a_warning(imported, old, new, key):
    assert key in imported(V1BETA2.replace(old, new)).warnings


def test_the_source_connector_s_config_can_continue_after_an_overrun(imported):
    key = "          replication.factor: 3\n"
    result = imported(V1BETA2.replace(key, f"{key}          dwcp.on.overrun: continue\n"))
    assert {rule["on_overrun"] for rule in result.config["mirror"]["topics"]} == {"continue"}


def test_an_empty_list_entry_hides_no_later_one(imported):
    with_gap = V1BETA2.replace("  mirrors:\n", "  mirrors:\n    -\n")
    assert imported(with_gap).config == imported(V1BETA2).config


def test_template_keys_configure_the_deployment(imported):
    labels = "template: {pod: {metadata: {labels: {client.id: a, topics: b}}}}"
    result = imported(V1BETA2.replace("replicas: 2", labels))

    notes = {row["note"] for key, row in result.keys.items() if "template" in key}
    assert notes == {"configures Strimzi's deployment"}


def source_client(imported, config, *, without=()):
    resource = yaml.safe_load(V1BETA2)
    cluster = resource["spec"]["clusters"][0]
    cluster["config"] = config
    for section in without:
        del cluster[section]
    return imported(yaml.safe_dump(resource)).config["mirror"]["sources"]["east"]["client"]


@pytest.mark.parametrize("without", [(), ("authentication",), ("authentication", "tls")])
def test_a_cluster_s_config_wins(imported, without):
    config = SCRAM | {"security.protocol": "SASL_SSL", "client.id": "mm2"}
    client = source_client(imported, config, without=without)

    assert client.items() >= {
        ("security_protocol", "SASL_SSL"),
        ("sasl_mechanism", "SCRAM-SHA-256"),
        ("username", "other"),
        ("client_id", "mm2"),
    }


def test_all_trusted_certificates_and_patterns_are_kept(imported):
    resource = yaml.safe_load(V1BETA2)
    resource["spec"]["clusters"][0]["tls"]["trustedCertificates"] = [
        {"secretName": "a", "pattern": "*.crt"},
        {"secretName": "b", "certificate": "b.pem"},
        {"secretName": "c", "certificate": "c.pem"},
    ]
    client = imported(yaml.safe_dump(resource)).config["mirror"]["sources"]["east"]["client"]

    assert client["ca"] == "/etc/dwcp/secrets/b/b.pem"
    assert client["ca_files"] == ["/etc/dwcp/secrets/c/c.pem", "/etc/dwcp/secrets/a/*.crt"]


def test_config_may_replace_a_part_of_the_login(imported):
    mechanism = source_client(imported, {"sasl.mechanism": "SCRAM-SHA-256"})
    jaas = source_client(imported, {"sasl.jaas.config": SCRAM["sasl.jaas.config"]})

    assert (mechanism["sasl_mechanism"], mechanism["username"]) == ("SCRAM-SHA-256", "mm2")
    assert (jaas["sasl_mechanism"], jaas["username"]) == ("SCRAM-SHA-512", "other")
    assert source_client(imported, {"security.protocol": "PLAINTEXT"}) == {
        "security_protocol": "PLAINTEXT"
    }


def test_only_a_resource_turns_on_the_warnings_about_the_user_operator(imported, flow):
    assert imported(V1BETA2).config["mirror"]["strimzi"]
    assert "strimzi" not in flow().config["mirror"]
