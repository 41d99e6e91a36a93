"""What regulated places demand, on two real regions."""

import json
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from dwcp.client.http import get_json, get_lines, post_json, user_name
from dwcp.config.encryption import add_master_key
from dwcp.demo.cluster import DemoCluster
from dwcp.demo.ends import End
from dwcp.demo.shaper import ShapedLink
from schemas.errors import NodeError
from streams import topics
from tests.harness.cli import dwcp
from tests.harness.mirror_regions import RegionPair, until_state
from tests.harness.polling import eventually
from tests.harness.regions import running_regions
from tests.harness.stock import StockKafka
from tests.harness.waiting import until

pytestmark = [
    pytest.mark.timeout(240),
    pytest.mark.long("the simulations of residency, the audit log and erasure"),
]

CONFIG: dict[str, Any] = {
    "residency": {"topics": {"payments": []}, "key_spaces": {"patients": []}},
    "hde": {"enabled": False},  # so that the wire can be read
}
wire = bytearray()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Run two regions that may read the key-space `staff`, and note what crosses their links."""
    folder = tmp_path_factory.mktemp("regulated")
    add_master_key(folder / "keys.json")
    encryption = {"key_spaces": ["staff"], "keys": str(folder / "keys.json")}
    config = CONFIG | {"encryption": encryption}
    link = partial(ReadLink, "127.0.0.1", delay_ms=2.0)
    with running_regions(folder, make_link=link, node_config=config, is_plain=True) as regions:
        yield regions


class ReadLink(ShapedLink):
    """A link on which somebody listens."""

    def opened(self, end: End) -> None:
        receive = end.data_received

        def heard(data: bytes) -> None:
            wire.extend(data)
            receive(data)

        end.data_received = heard  # type: ignore[method-assign]
        super().opened(end)


def test_residency_holds_against_a_mistaken_mirror(cluster: DemoCluster) -> None:
    regions = RegionPair(cluster)
    for topic in ("payments", "parcels"):
        regions.source.kafka.create(topic, 3)
        regions.source.kafka.write_numbered(topic, range(30))
    regions.mirror("add", "pa*")

    until_state(regions, "parcels", "up")
    assert "never leaves its region" in until_state(regions, "payments", "stopped")["reason"]
    assert regions.target.ask("/mirror")["residency"]["west"] == CONFIG["residency"]


async def test_a_key_space_stays_while_all_else_is_replicated(cluster: DemoCluster) -> None:
    east, west = cluster.urls["east"], cluster.urls["west"]
    changes = [{"entity": f"{space}/1", "document": {"n": 1}} for space in ("patients", "vm")]
    token = (await post_json(east, "/state", {"changes": changes}))["token"]

    assert (await get_json(west, f"/state/vm%2F1?token={token}"))["document"] == {"n": 1}
    with pytest.raises(NodeError, match="there is no entity"):
        await get_json(west, f"/state/patients%2F1?token={token}")
    status = await get_json(east, "/status")
    assert status["links_out"][0]["withheld"] == 1
    assert not status["contradictions"]


async def test_every_administrative_act_is_recorded_and_a_changed_line_is_found(
    cluster: DemoCluster, tmp_path: Path
) -> None:
    west, kafka = cluster.urls["west"], cluster.bootstraps["west"]
    await post_json(west, "/links/shape", {"pacing_mbit_s": 50})
    await post_json(west, "/state", {"entity": "vm/1", "document": {}})  # no act
    assert (await dwcp("deadletter", "replay", "--reason", "None", "--bootstrap", kafka))[0] == 0
    with pytest.raises(NodeError, match="no such mirror"):
        await post_json(west, "/mirror/remove", {"from": "east", "topic": "none"})

    acts = json.loads((await dwcp("audit", "list", "--json", "--url", west))[1])["acts"]
    assert acts[0]["act"] == "start"
    assert acts[0]["content"]["residency"] == CONFIG["residency"]
    assert [act["act"] for act in acts[-3:]] == [
        "POST /links/shape",
        "POST /mirror/remove",
        "failed",
    ]
    assert acts[-3]["who"] == user_name()
    assert acts[-3]["content"] == {"pacing_mbit_s": 50}

    exported = (await dwcp("audit", "export", "--url", west))[1]
    file = tmp_path / "audit.jsonl"
    file.write_text(exported)
    assert (await dwcp("audit", "verify", str(file)))[0] == 0
    assert (await dwcp("audit", "verify", "--url", west))[0] == 0
    file.write_text(
        exported.replace('"pacing_mbit_s":50', '"pacing_mbit_s":5').replace(
            '"pacing_mbit_s": 50', '"pacing_mbit_s": 5'
        )
    )
    code, output = await dwcp("audit", "verify", str(file), "--json")
    assert code == 3
    assert f"record {acts[-3]['number']} was changed" in output


async def test_kafka_keeps_the_quotas_of_clients(cluster: DemoCluster) -> None:
    kafka = ("--json", "--bootstrap", cluster.bootstraps["west"])
    await dwcp("quota", "set", "--client", "billing", "--produce-mib", "5", *kafka)
    await dwcp("quota", "set", "--consume-mib", "20", *kafka)
    code, output = await dwcp("quota", "set", "--client", "billing", "--consume-mib", "1", *kafka)

    assert code == 0
    assert sorted(json.loads(output)["quotas"], key=lambda row: row["name"] or "") == [
        {"kind": "client-id", "name": None, "consumer_byte_rate": 20 << 20},
        {
            "kind": "client-id",
            "name": "billing",
            "producer_byte_rate": 5 << 20,
            "consumer_byte_rate": 1 << 20,
        },
    ]
    acts = json.loads((await dwcp("audit", "list", "--json", "--url", cluster.urls["west"]))[1])
    assert acts["acts"][-1]["act"].endswith("quota set")


async def test_what_is_encrypted_stands_nowhere_in_clear_and_can_be_erased_everywhere(
    cluster: DemoCluster,
) -> None:
    east, west = cluster.urls["east"], cluster.urls["west"]
    for entity, text in (("staff/17", "SECRET"), ("vm/17", "PUBLIC")):
        await post_json(east, "/state", {"entity": entity, "document": {"name": text}})
        change = {"entity": entity, "patch": {"/note": f"{text} too"}}
        token = (await post_json(east, "/state", change))["token"]

    async def is_read() -> bool:
        found = await get_json(west, f"/state/staff%2F17?token={token}")
        return bool(found["document"] == {"name": "SECRET", "note": "SECRET too"})

    await until(is_read, 60, "a reader with the key in the other region")
    for bootstrap in cluster.bootstraps.values():
        eventually(partial(holds, bootstrap, b"PUBLIC", topics.SNAPSHOTS), "a snapshot")
        for topic in (topics.STATE, topics.REPLICA, topics.SNAPSHOTS, topics.BASELINES):
            assert not holds(bootstrap, b"SECRET", topic)
    assert b"PUBLIC" in wire
    assert b"SECRET" not in wire

    (old,) = (await get_json(west, "/state/staff%2F17?versions=5"))["versions"][1:]
    assert old["document"] == {"name": "SECRET"}
    code, output = await dwcp("erase", "staff/17", "--url", east, "--json")
    erased = json.loads(output)
    assert (code, erased["entities"], erased["keys"], erased["waiting"]) == (0, 1, 1, [])
    gone = "/state/staff%2F17?token=" + erased["token"]
    for url in (east, west):
        with pytest.raises(NodeError, match="there is no entity"):
            await get_json(url, gone)
    back = await post_json(west, "/state", {"entity": "staff/17", "document": {"seen": 1}})
    found = await get_json(west, f"/state/staff%2F17?versions=5&token={back['token']}")
    assert found["versions"][0]["document"] == {"seen": 1}
    assert "SECRET" not in json.dumps(found)  # the log still has it, and nobody the key


async def test_a_region_that_is_away_is_named_and_hears_of_the_erasure_when_it_is_back(
    cluster: DemoCluster,
) -> None:
    east, west = cluster.urls["east"], cluster.urls["west"]
    change = {"entity": "staff/18", "document": {"name": "Eve"}}
    token = (await post_json(east, "/state", change))["token"]

    async def shown() -> Any:
        return (await get_json(west, f"/state/staff%2F18?token={token}"))["document"]

    async def is_read() -> bool:
        return bool(await shown() == {"name": "Eve"})

    await until(is_read, 60, "the key in the other region")
    cluster.cut("east")
    code, output = await dwcp("erase", "staff/18", "--wait-s", "0", "--url", east, "--json")
    assert (code, json.loads(output)["waiting"]) == (1, ["west"])
    assert await is_read()
    await post_json(east, "/state", {"entity": "staff/18/new", "document": {"name": "Fay"}})
    for entity in ("staff/18/new", "staff/18/late"):  # west has not heard of the erasure
        await post_json(west, "/state", {"entity": entity, "document": {"name": "Eve"}})
    cluster.heal("east")

    async def is_only_new_left() -> bool:
        listings = [get_lines(url, "/state", {"prefix": "staff/18"}) for url in (east, west)]
        documents = [[line["document"] async for line in lines] for lines in listings]
        return documents == [[{"name": "Fay"}]] * 2

    await until(is_only_new_left, 60, "the erasure")


def holds(bootstrap: str, word: bytes, topic: str) -> bool:
    """Tell whether a topic's records, as its readers get them, contain a word."""
    partitions = StockKafka(bootstrap).records(topic).values()
    return any(word in (record.value or b"") for records in partitions for record in records)
