"""The connectors of a Kafka Connect cluster, taken together."""

import json

import pytest

IDENTITY = "org.apache.kafka.connect.mirror.IdentityReplicationPolicy"
SINK = {"name": "archive", "config": {"connector.class": "a.S3Sink", "kind": "x", "key": "s3cret"}}


def connector(kind, settings=(), pair=("east", "west"), name=None):
    config = {"connector.class": f"org.apache.kafka.connect.mirror.Mirror{kind}Connector"}
    config["offset.storage.topic"] = "positions"
    for end, alias in zip(("source", "target"), pair, strict=True):
        config |= {f"{end}.cluster.alias": alias, f"{end}.cluster.bootstrap.servers": f"{alias}:1"}
    return {"name": name or kind.lower(), "config": config | dict(settings)}


SOURCE = connector("Source", {"topics": "orders", "clusters": "east,west"})
CHECKPOINT = connector("Checkpoint", {"groups": "billing", "sync.group.offsets.enabled": "true"})
HEARTBEAT = connector("Heartbeat", {"emit.heartbeats.interval.seconds": "5"})
THREE = (CHECKPOINT, SOURCE, HEARTBEAT)


@pytest.fixture
def together(imported):
    return lambda *connectors: imported(json.dumps(connectors))


def listing(connectors, **states):
    return json.dumps(
        {
            entry["name"]: {
                "status": {"connector": {"state": states.get(entry["name"], "RUNNING")}},
                "info": entry | {"tasks": [], "type": "source"},
            }
            for entry in connectors
        }
    )


def test_the_three_connectors_make_one_flow(together):
    result = together(*THREE)
    mirror = result.config["mirror"]

    assert [rule["topic"] for rule in mirror["topics"]] == ["orders"]
    assert [*mirror["groups"]] == ["billing"]
    assert mirror["mirrormaker"]["east"].items() >= {
        ("sync_group_offsets", True),
        ("checkpoints", True),
        ("heartbeat_interval_s", 5),
    }
    assert result.config["group"] == together(SOURCE).config["group"]
    assert not result.warnings


def test_each_form_means_the_same(together, imported, tmp_path):
    config = together(*THREE).config
    checkpoint, heartbeat = tmp_path / "checkpoint.properties", tmp_path / "heartbeat.json"
    checkpoint.write_text("\n".join(map("=".join, CHECKPOINT["config"].items())))
    heartbeat.write_text(json.dumps(HEARTBEAT["config"]))

    of_msk = [{"connectorName": c["name"], "connectorConfiguration": c["config"]} for c in THREE]
    assert imported(json.dumps(of_msk)).config == config
    assert imported(listing(THREE)).config == config
    assert together(*(entry | {"remarks": "x"} for entry in THREE)).config == config
    assert imported(json.dumps({c["name"]: {"info": c} for c in THREE})).config == config
    assert imported(json.dumps(SOURCE), str(checkpoint), str(heartbeat)).config == config


def test_a_source_connector_alone_says_what_is_not_carried(imported):
    result = imported(json.dumps(connector("Source", {"groups": ".*"})))

    assert result.warnings.keys() == {"connector.class", "groups"}
    for lost in ("group offsets", "checkpoints", "heartbeats"):
        assert lost in result.warnings["connector.class"]


def test_other_and_paused_connectors_are_named_and_skipped(imported):
    result = imported(listing([*THREE, SINK], checkpoint="PAUSED"))

    assert result.config["mirror"]["groups"] == {}
    assert "skipped" in result.warnings["archive: connector.class"]
    assert "paused" in result.warnings["checkpoint: connector.class"]


def test_a_paused_source_connector_takes_its_companions_along(imported):
    north = connector("Source", pair=("north", "west"), name="north")
    result = imported(listing([*THREE, north], source="STOPPED"))

    assert [*result.config["mirror"]["sources"]] == ["north"]
    assert "skipped" in result.warnings["checkpoint: connector.class"]


def test_a_login_without_its_cluster_gets_a_warning(together):
    result = together(connector("Source", {"security.protocol": "SSL"}), CHECKPOINT, HEARTBEAT)
    assert "source.cluster." in result.warnings["source: security.protocol"]


def test_several_pairs_of_clusters(together):
    pairs = (("north", "west"), ("west", "east"))
    others = (connector("Source", pair=pair, name=pair[0]) for pair in pairs)
    west, east = together(*THREE, *others).json["configs"]

    assert [*west["mirror"]["sources"]] == ["east", "north"]
    assert [group["home"] for group in west["mirror"]["groups"].values()] == ["east"]
    assert (east["region"], east["mirror"]["groups"]) == ("east", {})


def test_source_connectors_of_one_pair_keep_their_own_options(together):
    heavy = connector("Source", {"topics": "clicks", "sync.topic.acls.enabled": False}, name="big")
    mirror = together(*THREE, heavy).config["mirror"]

    acls = {rule["topic"]: "follow_acls" in rule for rule in mirror["topics"]}
    assert acls == {"orders": True, "clicks": False}
    assert [*mirror["groups"]] == ["billing"]


def test_a_source_connector_can_continue_after_an_overrun(together):
    result = together(connector("Source", {"topics": "t", "dwcp.on.overrun": "continue"}))
    assert result.config["mirror"]["topics"][0]["on_overrun"] == "continue"
    assert "is not one of" in together(connector("Source", {"dwcp.on.overrun": "skip"})).error


def test_equal_logins_of_two_connectors_are_one(together):
    login = {
        "target.cluster.security.protocol": "SSL",
        "target.cluster.ssl.truststore.location": "/ca.jks",
        "target.cluster.ssl.truststore.password": "s3cret",
    }
    north = connector("Source", login, ("north", "west"), "north")

    assert len(together(connector("Source", login), north).json["variables"]) == 1


def test_heartbeats_written_into_the_source_count_for_the_flow(together):
    result = together(SOURCE, CHECKPOINT, connector("Heartbeat", pair=("west", "east")))

    assert result.config["mirror"]["mirrormaker"]["east"]["heartbeats"]
    assert [*result.warnings] == ["heartbeat: connector.class"]


@pytest.mark.parametrize(
    ("other", "cause"),
    [
        (connector("Checkpoint", pair=("north", "west")), "north->west"),
        (connector("Checkpoint", {"source.cluster.bootstrap.servers": "x:1"}), "bootstrap.servers"),
        (connector("Checkpoint", {"group.filter.class": "a.Filter"}), "group.filter.class"),
        (connector("Source", {"target.cluster.bootstrap.servers": "x:1"}, name="b"), "one login"),
        (connector("Source", {"source.cluster.bootstrap.servers": "x:1"}, name="b"), "differ"),
        (connector("Source", {"replication.policy.class": IDENTITY}, name="b"), "differ"),
        (connector("Source", {"replication.factor": 1}, name="b"), "differ"),
        (connector("Source", {"topics": "orders", "use.defaults.from": "source"}), "both"),
    ],
)
def test_connectors_that_contradict_each_other_are_refused(together, other, cause):
    assert cause in together(SOURCE, other).error


@pytest.mark.parametrize(
    ("source", "checkpoint", "key"),
    [
        ({"replication.policy.class": IDENTITY}, {}, "source: replication.policy.class"),
        ({}, {"replication.policy.separator": "_"}, "checkpoint: replication.policy.separator"),
        ({}, {"topics": "orders"}, "checkpoint: topics"),
        ({"groups": "billing"}, {}, "source: groups"),
        ({"sync.group.offsets.enabled": "true"}, {}, "source: sync.group.offsets.enabled"),
        ({}, {"sync.topic.acls.enabled": "false"}, "checkpoint: sync.topic.acls.enabled"),
        ({}, {"consumer.security.protocol": "SSL"}, "checkpoint: consumer.security.protocol"),
    ],
)
def test_other_disagreements_get_a_warning(together, source, checkpoint, key):
    result = together(connector("Source", source), connector("Checkpoint", checkpoint), HEARTBEAT)

    assert result.config
    assert [*result.warnings] == [key]


@pytest.mark.parametrize(
    ("document", "cause"),
    [
        (["source", "checkpoint"], "expand=info"),
        ([], "expand=info"),
        ({"source": {"status": {}}}, "expand=info"),
        ({"name": "source", "config": {"topics": "orders"}}, "connector.class"),
        ({"name": "source", "config": []}, "connector.class"),
        (SOURCE | {"topics": "orders"}, "`config`"),
        ([CHECKPOINT, SINK], "MirrorSourceConnector"),
        ([SOURCE, CHECKPOINT, connector("Checkpoint", name="more")], "merge"),
        (connector("Source", {"enabled": False}), "no flow is enabled"),
    ],
)
def test_what_holds_no_usable_connectors_says_why(imported, document, cause):
    assert cause in imported(json.dumps(document)).error
