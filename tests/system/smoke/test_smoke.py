"""The short pass on real Kafka: a topic is mirrored, a group fails over, state is shared."""

import json

import pytest

from dwcp.client.http import get_json, get_lines, post_json
from schemas.errors import NodeError
from tests.harness.asking import eventually, shown, until_document
from tests.harness.cli import dwcp
from tests.harness.stock import StockKafka


def row(mirror, topic):
    return next(row for row in mirror["topics"] if row["topic"] == topic)


async def test_a_change_stands_merged_in_the_other_region(east, west):
    async def is_deleted():
        return [line async for line in get_lines(west.url, "/state", {"prefix": "a/1"})] == []

    put = await post_json(east.url, "/state", {"entity": "a/1", "type": "vm", "document": {"n": 1}})
    await until_document(west, "a/1", {"n": 1})
    await post_json(west.url, "/state", {"entity": "a/1", "patch": {"/m/x": [2]}, "remove": ["/n"]})
    await until_document(east, "a/1", {"m": {"x": [2]}})
    await post_json(east.url, "/state", {"entity": "a/1", "document": None})
    await eventually(is_deleted, "the delete")

    assert put["stored"][0]["region"] == "east"
    with pytest.raises(NodeError, match="there is no entity"):
        await get_json(west.url, "/state/a/1")


async def test_a_topic_is_copied_while_it_is_written(east, west):
    source, target = StockKafka(east.broker.bootstrap), StockKafka(west.broker.bootstrap)
    source.create("sales", 3)
    source.write_numbered("sales", range(300))
    answer = await post_json(west.url, "/mirror", {"from": "east", "topic": "sales"})
    assert answer == {"from": "east", "to": "west", "topic": "sales", "target": "east.sales"}
    source.until_same("sales", target, "east.sales")
    for compression in ("gzip", "snappy", "lz4", "zstd"):
        source.write_numbered("sales", range(100), {"compression.type": compression})
    source.write_numbered("sales", range(50), {"transactional.id": "sales"})
    source.until_same("sales", target, "east.sales")

    def is_up(mirror):
        return (row(mirror, "sales")["state"], row(mirror, "sales")["lag_records"]) == ("up", 0)

    copy = row(await shown(west.url, "/mirror", is_up), "sales")
    assert (copy["target"], copy["records"]) == ("east.sales", 750)
    assert row(await get_json(east.url, "/mirror"), "sales")["to"] == "west"
    rule = ("sales", "--from", "east", "--to", "west", "--url", west.url)
    sums = json.loads(
        (await dwcp("mirror", "verify", *rule, "--source-url", east.url, "--json"))[1]
    )
    assert (sums["records"], sums["gone"], sums["different"]) == (750, 0, [])


async def test_a_group_fails_over_to_the_records_that_it_has_not_read(east, west):
    source, target = StockKafka(east.broker.bootstrap), StockKafka(west.broker.bootstrap)
    source.create("refunds")
    source.write("refunds", [b"gone", b"read", b"read", b"unread", b"last"])
    source.trim("refunds", 1)  # so that the copy has other offsets
    source.commit("cashiers", "refunds", 3)
    await post_json(west.url, "/mirror", {"from": "east", "topic": "refunds"})
    await post_json(west.url, "/mirror/groups", {"group": "cashiers", "home": "east"})
    source.until_same("refunds", target, "east.refunds")

    async def is_synced():
        return target.committed("cashiers", "east.refunds")

    await eventually(is_synced, "the group's offsets")
    code, output = await dwcp("mirror", "failover", "cashiers", "--to", "west", "--url", west.url)

    assert code == 0, output
    unread = target.unread("cashiers", "east.refunds")[0].values()
    assert [record.value for record in unread] == [b"unread", b"last"]
