"""A user's Faust workers beside a node, through restarts and rebalances."""

import asyncio

import pytest

from tests.harness.cli import dwcp
from tests.harness.faust_workers import Shop, documents, http, lag
from tests.harness.odd_entities import GROWN, ODD_DOCUMENTS, ODD_IDS
from tests.harness.polling import eventually
from tests.harness.regions import running_regions

pytestmark = pytest.mark.timeout(400)


@pytest.fixture(scope="module")
def region(tmp_path_factory, broker_pool):
    folder = tmp_path_factory.mktemp("regions")
    with running_regions(folder, ("east",), make_broker=broker_pool.lend) as regions:
        yield regions.regions["east"]


@pytest.fixture
def shop(region, tmp_path):
    with Shop(region, tmp_path) as shop:
        yield shop


@pytest.mark.long("test_faust_app.py")
def test_orders_count_once_while_workers_join_stop_and_are_killed(shop):
    shop.count_through(
        [(shop.join, 1), (shop.join, 3), (shop.stop, 2), (shop.join, 2), (shop.kill, 0)]
    )

    eventually(lambda: not lag(shop.kafka, "dwcp-east", "dwcp.state"), "no lag of the node")


@pytest.mark.long("test_faust_app.py and test_faust_tables.py")
def test_a_table_follows_a_recreated_merged_topic(shop, region):
    def put(**by_id):
        for name, document in by_id.items():
            http(f"{region.url}/state", {"entity": name, "document": document})
        return by_id

    shop.join()
    shop.until_table(put(kept={}, changed={"n": 1}, deleted={}))
    shop.kafka.delete("dwcp.merged")
    shop.until_table(put(changed={"n": 2}) | {"kept": {}})
    shop.stop()

    expected = put(changed={"n": 3}, deleted=None) | {"kept": {}}
    eventually(lambda: "deleted" not in documents(region), "the delete")
    shop.kafka.delete("dwcp.merged")
    shop.join()

    shop.until_table(expected)


@pytest.mark.long("test_faust_app.py and test_faust_tables.py")
def test_odd_entities_pass_through_a_table_and_a_dump(shop, region, tmp_path):
    def write(changes):
        for change in changes:
            http(f"{region.url}/state", change)
        eventually(lambda: not lag(shop.kafka, "dwcp-east", "dwcp.state"), "the node")

    written = {name: {"id": name} for name in ODD_IDS}
    written |= {f"odd-{n}": document for n, document in enumerate(ODD_DOCUMENTS)}
    grown = [
        {"entity": n, **change} for n in ("large", "deep", "large-set") for change in GROWN[n]()
    ]
    write([*grown, *({"entity": name, "document": value} for name, value in written.items())])
    expected = documents(region)
    assert expected | written == expected

    for _ in ("from the topic", "from the changelog"):
        shop.join()
        shop.until_table(expected)
        shop.stop()

    dump = tmp_path / "dump.jsonl"
    dump.write_text(asyncio.run(dwcp("state", "dump", "--url", region.url))[1])
    write({"entity": name, "document": None} for name in expected)
    code, output = asyncio.run(
        dwcp("produce", "--input", dump, "--bootstrap", region.broker.bootstrap)
    )
    assert code == 0, output
    eventually(lambda: documents(region) == expected, "the restored entities")
