"""docs/installing.md: DWCP installs from a git URL, and leaves a cluster as it has found it."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from confluent_kafka.admin import (
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)

import dwcp
from streams.security.kafka_access import node_access, retention_access
from tests.harness.kafka_tools import run_kafka_tools
from tests.harness.markdown import shell_blocks
from tests.harness.polling import eventually
from tests.harness.regions import new_broker, running_regions
from tests.harness.repository import ROOT
from tests.harness.secured_kafka import SecuredKafka
from tests.harness.servers import call
from tests.harness.stock import StockKafka

pytestmark = pytest.mark.timeout(900)

BLOCKS = shell_blocks((ROOT / "docs/installing.md").read_text())
((_, LIFT_FENCE),) = shell_blocks((ROOT / "docs/recovery/failback.md").read_text())
AUTHORIZER = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
}
LOOKALIKES = ("dwcp-state", "my.dwcp.state")
USE = """
dwcp quota set --region eu-west --produce-mib 100 --consume-mib 100
dwcp state put vm-17 '{"power": "on"}' --region eu-west
dwcp kv put jobs/next 7 --region eu-west
dwcp kv put jobs/next 8 --region us-east
dwcp table add prices --region eu-west
dwcp mirror add visits --same-name --from us-east --to eu-west
dwcp mirror add orders --same-name --from eu-west --to us-east
"""
CUT_OVER = "dwcp mirror cutover orders --from eu-west --to us-east --producers-stopped"


def blocks_of(section):
    return [block for heading, block in BLOCKS if heading == section]


def test_the_node_and_the_client_install_from_a_git_url(tmp_path):
    node, client = blocks_of("Install")
    service = "deactivate; python3 -m venv service-env; . service-env/bin/activate"
    script = f"{node}\n{service}\n{client}\npython -c 'from dwcp_client import Client'"
    environment = {name: text for name, text in os.environ.items() if name != "PYTHONPATH"} | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "REPOSITORY": f"file://localhost{ROOT}",
    }

    output = subprocess.check_output(
        ["/bin/bash", "-e", "-c", script], cwd=tmp_path, env=environment, text=True
    )

    assert f"dwcp, version {dwcp.__version__}" in output
    assert not (tmp_path / "service-env/bin/dwcp").exists()


def inventory(bootstrap):
    """Return what a cluster holds, as an independent client sees it."""
    admin, kafka = AdminClient({"bootstrap.servers": bootstrap}), StockKafka(bootstrap)
    any_acl = AclBindingFilter(
        *(ResourceType.ANY, None, ResourcePatternType.ANY),
        *(None, None, AclOperation.ANY, AclPermissionType.ANY),
    )
    return {
        "topics": {name for name in kafka.topics() if not name.startswith("__")},
        "groups": {group.group_id for group in admin.list_consumer_groups().result(60).valid},
        "acls": {*admin.describe_acls(any_acl).result(60)},
        "timestamps": kafka.settings("orders")["message.timestamp.type"],
        "orders": kafka.values("orders"),
    }


def test_a_removal_leaves_only_what_is_the_users(tmp_path):
    def make_broker(region):
        return new_broker(region.folder / "kafka", AUTHORIZER if region.name == "eu-west" else {})

    with running_regions(tmp_path, ("eu-west", "us-east"), make_broker=make_broker) as regions:
        here, there = regions.regions.values()
        kafka, peer = StockKafka(here.broker.bootstrap), StockKafka(there.broker.bootstrap)
        address = f"--bootstrap-server {here.broker.bootstrap}"

        def types(block):
            home = str(tmp_path / "data")
            return call(run_kafka_tools(block, tmp_path, KAFKA=address, XDG_DATA_HOME=home))

        for region in (here, there):
            types(f"dwcp context add {region.name} --url {region.url}")
        types("dwcp kafka topics --region eu-west --create --topic prices")
        for topic in LOOKALIKES:
            kafka.create(topic)
        kafka.create("orders", settings={"message.timestamp.type": "LogAppendTime"})
        kafka.write("orders", [b"tea"])
        kafka.commit("dwcp-eu-western", "orders", 1)
        peer.create("visits")
        peer.write("visits", [b"ann"])
        types("kafka-acls.sh $KAFKA --add --allow-principal User:shop --producer --topic orders")
        users = inventory(here.broker.bootstrap)
        users["topics"] = {"orders", "prices", "visits", *LOOKALIKES}
        users["groups"] = {"dwcp-eu-western"}

        rights = [*retention_access(), *node_access("eu-west")]
        call(SecuredKafka(here.broker, 0, Path()).add(rights, "dwcp-eu-west"))
        types(USE)
        peer.until_same("visits", kafka, "visits")
        eventually(lambda: "us-east.dwcp.log" in kafka.topics(), "the copy of the peer's keys")
        eventually(lambda: "orders" in peer.topics() and peer.values("orders"), "the copy")
        types(CUT_OVER)
        eventually(lambda: "CreateTime" in kafka.settings("orders").values(), "the new setting")

        save, lift_quota, list_topics, *delete = blocks_of("Remove")
        changes = [json.loads(line) for line in types(save).splitlines()]
        assert ["orders", "message.timestamp.type", "LogAppendTime", "CreateTime"] in (
            [*change.values()] for change in changes
        )
        assert "vm-17" in (tmp_path / "state.jsonl").read_text()
        assert "jobs/next" in (tmp_path / "keys.jsonl").read_text()
        types(lift_quota)
        call(here.stop_node())
        types(list_topics)
        assert "dwcp-eu-west" in inventory(here.broker.bootstrap)["groups"]
        for block in (*delete, LIFT_FENCE):
            types(block)

        assert inventory(here.broker.bootstrap) == users
        assert kafka.values("visits") == [b"ann"]
        assert not types("kafka-configs.sh $KAFKA --describe --entity-type clients").strip()
