"""The least rights in Kafka: the list for operators is the one that nodes check."""

import json
from fnmatch import fnmatchcase

import pytest
from click.testing import CliRunner

from connectors.kafka.admin.access import Access, named
from dwcp.cli import main
from streams.security.kafka_access import (
    merged_grant,
    node_access,
    producer_access,
    retention_access,
)
from streams.topics import HISTORY, TopicSettings, log_specs, merged_spec, topic_specs
from tests.harness.acl_table import documented_access


def test_every_topic_of_a_region_is_in_the_list() -> None:
    listed = {one.name for one in node_access("eu-west") if one.kind == "topic"}

    specs = topic_specs(TopicSettings()) + log_specs(1, 1) + [merged_spec(TopicSettings())]
    assert {HISTORY, *(spec.name for spec in specs)} == listed - {"dwcp."}


@pytest.mark.parametrize(
    ("role", "needed"),
    [("node", access) for access in (*retention_access(), *node_access("eu-west"))]
    + [("service", access) for access in producer_access(merged_topic=True)],
    ids=str,
)
def test_the_table_for_operators_grants_it(role: str, needed: Access) -> None:
    granted = {
        operation
        for row in documented_access({role})
        if row.kind == needed.kind and fnmatchcase(needed.name, row.name + "*" * row.is_prefix)
        for operation in row.operations
    }

    assert set(needed.operations) <= granted


def test_the_command_prints_lines_for_kafka_s_own_tool_and_json() -> None:
    words = ["kafka", "acls", "--region", "eu-west", "--user", "node"]
    lines = CliRunner().invoke(main, words).stdout.splitlines()
    (answer,) = CliRunner().invoke(main, [*words, "--json"]).stdout.splitlines()

    wanted = [*retention_access(), *node_access("eu-west")]
    assert len(lines) == len(wanted)
    assert all("--allow-principal User:node --operation " in line for line in lines)
    assert any("--operation DescribeConfigs" in line for line in lines), "as the tool spells it"
    assert lines[-1].endswith("--transactional-id dwcp-eu-west- --resource-pattern-type prefixed")
    assert [one["name"] for one in json.loads(answer)["acls"]] == [one.name for one in wanted]
    service = CliRunner().invoke(main, ["kafka", "acls", "--service", "--user", "s"]).stdout
    assert len(service.splitlines()) == len(producer_access())


@pytest.mark.parametrize(
    ("words", "has_it"),
    [
        ("--region eu", True),
        ("--region eu --merged-topic", True),
        ("--service", False),
        ("--service --merged-topic", True),
    ],
)
def test_a_service_reads_the_merged_topic_only_if_asked(words: str, *, has_it: bool) -> None:
    printed = CliRunner().invoke(main, ["kafka", "acls", "--user", "u", *words.split()]).stdout

    assert printed.count("--topic dwcp.merged") == has_it


@pytest.mark.parametrize(
    ("client", "principal"),
    [
        ({"security_protocol": "PLAINTEXT"}, "User:ANONYMOUS"),
        ({"security_protocol": "SASL_SSL", "sasl_plain_username": "a b"}, "'User:a b'"),
        ({"security_protocol": "SSL"}, "User:NAME"),
    ],
)
def test_the_grant_names_the_login_if_it_is_known(client: dict[str, str], principal: str) -> None:
    assert f" --allow-principal {principal} " in merged_grant(client)


@pytest.mark.parametrize(
    ("flag", "prefixes"), [("--service-logs", []), ("--trim-logs", ["dwcp.wal.", "us.dwcp.wal."])]
)
def test_delete_is_listed_only_for_trimming(flag: str, prefixes: list[str]) -> None:
    words = ["kafka", "acls", "--region", "eu", "--user", "node", "--copies-from", "us", "--json"]
    acls = json.loads(CliRunner().invoke(main, [*words, flag]).stdout)["acls"]

    assert "dwcp.wal." in [acl["name"] for acl in acls]
    deletable = [acl["name"] for acl in acls if "DELETE" in acl["operations"]]
    assert deletable == ["dwcp.state", "dwcp.replica.state", "dwcp.history", *prefixes]


def test_a_region_that_only_trims_copies_may_save_their_stranded_entries() -> None:
    words = ["kafka", "acls", "--region", "eu", "--user", "node", "--copies-from", "us", "--json"]
    acls = json.loads(CliRunner().invoke(main, [*words, "--trim-logs"]).stdout)["acls"]

    allowed = {name for acl in acls if acl["name"] == "dwcp.wal." for name in acl["operations"]}
    assert {"READ", "WRITE"} <= allowed


def test_tables_come_from_the_file_and_from_options(tmp_path) -> None:
    config = tmp_path / "eu.yaml"
    config.write_text("region: eu\nstate: {tables: [orders]}\n")

    def granted(*role):
        words = ["kafka", "acls", *role, "--user", "u", "--config", str(config), "--table", "bills"]
        acls = json.loads(CliRunner().invoke(main, [*words, "--json"]).stdout)["acls"]
        return {acl["name"]: acl["operations"] for acl in acls}

    node, service = granted("--region", "eu"), granted("--service")
    assert node["orders"] == node["bills"] == ["READ", "DESCRIBE_CONFIGS"]
    assert "WRITE" in node["dwcp.table.orders"]
    assert service["dwcp.table.bills"] == ["READ"]
    assert "orders" not in service


def test_what_is_missing_is_said_in_a_sentence() -> None:
    assert named(node_access("eu")[-2:]) == (
        "READ on group dwcp-eu; WRITE on transactional-id dwcp-eu-*"
    )
