"""A module that is not well says why."""

from tests.harness.statuses import LINK, health


def test_all_is_well() -> None:
    assert health() == {}


def test_a_refused_checkpoint_topic_degrades_the_mirror():
    assert health(unwritten_topics={"A.checkpoints.internal": "denied"}) == {
        "mirror": ("degraded", "A.checkpoints.internal is not written: denied")
    }


def test_a_module_that_is_off_has_no_trouble() -> None:
    assert health({"links": False}, links_out=[LINK | {"state": "down"}]) == {"links": ("off", "")}


def test_a_peer_is_reached_if_one_of_its_nodes_is() -> None:
    down = {"state": "refused", "error": "PeerRefused: partition_count"}
    ap = LINK | down | {"peer": "ap"}

    assert health(links_out=[LINK, LINK | down]) == {}
    assert health(links_out=[LINK, ap]) == {
        "links": ("degraded", "ap: PeerRefused: partition_count")
    }
    assert health(links_out=[ap]) == {"links": ("failed", "ap: PeerRefused: partition_count")}


def test_each_module_names_its_cause() -> None:
    stopped = {"1": {"reason": "LogTruncated", "message": "it ends at 5"}}
    found = health(
        links_out=[LINK | {"rewinds": 50}],
        ownership={"holds": [0], "troubles": stopped},
        contradictions={"us": 1},
        copies=[
            {"from": "us", "topic": "orders", "state": "stopped", "reason": "records are gone"}
        ],
        groups=[{"group": "regional-0", "leader": "", "trouble": ""}],
        placement_troubles={"jobs": "no answer within 300 s"},
    )

    assert found == {
        "encoding": ("degraded", "us could not decode 50 of 500 units"),
        "state": ("degraded", "partition 1: it ends at 5; state differs from that of us"),
        "mirror": ("degraded", "us orders: records are gone"),
        "consensus": ("failed", "regional-0: no leader"),
        "placement": ("degraded", "jobs: no answer within 300 s"),
    }


def test_a_peer_that_is_too_old_is_named_until_it_links():
    closed = LINK | {"state": "down", "error": "LinkClosed"}
    refused = {"peer": "us", "state": "refused", "error": "node us-1 of us is too old"}

    assert "us-1 of us is too old" in health(links_out=[closed], links_in=[refused])["links"][1]
    assert health(links_in=[refused]) == {}


def test_a_filling_group_is_degraded_until_it_has_no_leader():
    usage = {"group": "local", "used_chars": 90, "limit_chars": 100, "largest_key_space": "jobs"}
    leaderless = [{"group": "local", "leader": "", "trouble": ""}]

    assert health(consensus_usage=[usage | {"largest_key_space": None}]) == {}
    assert health(consensus_usage=[usage])["consensus"][0] == "degraded"
    assert health(consensus_usage=[usage], groups=leaderless)["consensus"][0] == "failed"


def test_a_node_that_loads_its_first_partitions_has_not_failed():
    loading = {"is_ready": False, "ownership": {"holds": [], "troubles": {}}}

    assert health(**loading) == {"state": ("degraded", "partitions are being loaded")}
    assert health(**loading, kafka_trouble="no broker answers")["state"][0] == "failed"
