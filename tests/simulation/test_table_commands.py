"""`dwcp table` adds, lists and removes tables, and tells the truth about them."""

import asyncio
import json
import re
from unittest.mock import patch

import pytest

from connectors.log import NewRecord, TopicSpec
from dwcp.client.http import get_text
from schemas.partitioning import partition_of
from tests.harness.cli import typed
from tests.harness.simulated.tables import TOPIC, sites
from tests.harness.web_node import encrypted

LONGS = {"type": "record", "name": "Order", "fields": [{"name": "n", "type": "long"}]}


@pytest.fixture
async def east():
    async with sites("east", node_count=2) as (east,):
        await east.region.world.start()
        east.create(3)
        yield east


async def run(site, line, exit_code=0):
    done = await typed(f"table {line} --json", site.region.nodes[0])
    assert done.exit_code == exit_code, done.output
    return json.loads(done.stdout.splitlines()[-1])


async def test_add_returns_once_the_backlog_of_a_busy_topic_is_published(east):
    async def keep_producing():
        while True:
            east.produce("busy", {"n": 0})
            await asyncio.sleep(0.05)

    for n in range(40):
        east.produce(f"k{n}", {"n": n}, partition=n % 3, schema=LONGS)
    east.produce("broken", b"{")
    assert (await run(east, "add orders --dry-run"))["is_dry_run"]
    assert (await run(east, "list"))["tables"] == []

    done = await typed("table add orders", east.region.nodes[1])
    assert (done.exit_code, len(east.rows())) == (0, 40)
    assert "40 rows published\n1 record became a dead letter" in done.stdout

    for node in east.region.nodes:  # so that the lag is never zero
        node.module("tables").tables.context.before_rows.append(lambda _: asyncio.sleep(1))
    east.produce("late", {"n": 1}, schema=LONGS)
    producing = asyncio.ensure_future(keep_producing())
    added = await run(east, "add orders")
    producing.cancel()
    assert added["previous"] == {"envelope": "none", "read_only": False}
    assert "late" in east.rows()


async def test_another_envelope_reads_the_topic_again_and_remove_deletes_nothing(east):
    event = {"before": None, "after": {"n": 1}, "op": "c", "source": {}}
    east.produce("a", event)
    await run(east, "add orders --envelope none")
    assert east.rows() == {"a": event}
    await run(east, "add orders --envelope debezium")
    assert east.rows() == {"a": {"n": 1}}

    assert (await run(east, "remove orders"))["removed"]
    assert not (await run(east, "remove orders"))["removed"]
    await asyncio.sleep(1)
    assert (await run(east, "list"))["tables"] == []
    assert east.rows() == {"a": {"n": 1}}
    assert (await east.region.nodes[0].read("/state/orders/a"))["document"] == {"n": 1}


async def test_a_table_that_is_added_again_keeps_the_options_that_are_omitted(east):
    await run(east, "add orders --envelope debezium --header tenant --header app")
    added = await run(east, "add orders")
    assert (added["envelope"], added["headers"]) == ("debezium", ["app", "tenant"])
    assert "headers" not in await run(east, "add orders --header=")


async def test_a_refusal_names_its_reason_and_leaves_no_declaration(east):
    node = east.region.nodes[0]
    (entity, *_) = (f"used/{n}" for n in range(9) if partition_of(f"used/{n}", 2) == 1)
    await node.post("/state", {"entity": entity, "document": {}})
    east.cluster.create(TopicSpec("dwcp.table.taken", 2))
    east.cluster.append("dwcp.table.taken", 1, NewRecord(b"theirs", b"{}"))
    east.cluster.create(TopicSpec("dwcp.table.narrow", 1))
    for topic, reason in {
        "dwcp.table.orders": "would loop",
        "used": "entities that no table wrote",
        "taken": "records of another application",
        "narrow": "has 1 partitions and needs 2",
    }.items():
        for option in ("--dry-run", ""):
            assert reason in (await run(east, f"add {topic} {option}", 3))["error"]["message"]
    assert (await run(east, "list"))["tables"] == []

    await node.post("/state", {"entity": entity, "document": None})
    done = await typed("table add used", node)
    assert (done.exit_code, "east has no topic used, so it only reads" in done.stdout) == (0, True)


async def test_a_table_in_a_file_is_neither_removed_nor_changed():
    async with sites("east", settings={"state": {"tables": [TOPIC]}}) as (east,):
        await east.region.world.start()
        for line in ("remove orders", "add orders --read-only"):
            assert "state.tables" in (await run(east, line, 3))["error"]["message"]


async def test_list_names_rows_that_are_left_out_and_nodes_that_are_silent(east):
    east.produce("fits", {"n": 1}, schema=LONGS)
    await run(east, "add orders")
    (row,) = (await run(east, "list --check"))["tables"]
    assert (row["state"], row["rows"], row["lag"]) == ("up", 1, 0)

    for key in "abcd":
        change = {"entity": f"orders/{key}", "document": {"n": "text"}}
        await east.region.nodes[0].post("/state", change)
    assert (await run(east, "add orders", 1))["status"]["left_out"] == 4
    (row,) = (await run(east, "list --check --left-out 3", 1))["tables"]
    assert [one["entity"] for one in row["left_out_rows"]] == ["orders/a", "orders/b", "orders/c"]
    left_out_count = 0
    for node in east.region.nodes:
        done = await typed("status --check", node)
        assert (done.exit_code, "table orders: dwcp.table.orders/" in done.stdout) == (1, True)
        assert re.search(r"orders +loaded +\d +0 +[1-3] +0", done.stdout)
        assert "orders/a" not in json.dumps(await node.read("/status"))
        metrics = await get_text(node.url, "/metrics")
        assert 'dwcp_table_lag_offsets{table="orders"} 0.0' in metrics
        left_out_count += int(re.search(r"dwcp_table_left_out_rows{.*} (\d)", metrics)[1])
    assert left_out_count == 4

    east.region.nodes[1].pause()
    listed = await run(east, "list --left-out 0", 1)
    east.region.nodes[1].resume()
    (row,) = listed["tables"]
    assert (row["rows"], row["lag"], len(row["unknown_partitions"])) == (None, None, 1)
    assert listed["silent"] == ["east-1 of east: no answer"]


@pytest.mark.parametrize("has_keys", [False, True])
async def test_a_dump_undoes_a_bad_deploy_with_all_digits(tmp_path, has_keys):
    good = b'{"total":12345678901234567890.12,"rate":[0.10],"small":0.1234567890123456789}'
    async with sites("east", settings=encrypted(tmp_path, "other") if has_keys else {}) as (east,):
        await east.region.start()
        east.create()
        east.produce("a", good)
        east.produce("deleted", b"{\n}")
        await run(east, "add orders")
        for option in ("--complete", "--prefix orders/"):
            dump = (await typed(f"state dump {option}", east.region.node)).stdout
            assert good.decode() in dump.replace(" ", "")

        for key, row in (("a", {"total": 0}), ("deleted", None), ("new", {})):
            east.produce(key, row)
        await east.shows({"a": {"total": 0}, "new": {}})
        (path := tmp_path / "good.jsonl").write_text(dump)
        with (
            patch("connectors.kafka.log.KafkaLog", lambda _: east.region.open_log()),
            patch("dwcp.cli.produce.Progress"),  # it needs a real thread
        ):
            assert (await typed(f"produce --input {path} --bootstrap kafka:9092")).exit_code == 0
        east.produce("new", None)
        await east.shows({"a": json.loads(good), "deleted": {}})
        assert [one.value for one in east.records() if one.key == b"a"][-1] == good
