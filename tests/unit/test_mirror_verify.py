"""Copies are compared by count and checksum of their records."""

import json
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import pytest
from click.testing import CliRunner

from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from dwcp.cli import main
from dwcp.cli.mirror import verify as mirror_verify
from streams.mirror.inspection.checksums import checksum

FIRST, SECOND = (NewRecord(b"k", value, (("h", b"1"),), 5) for value in (b"a", None))


async def summed(*records: NewRecord, begun: int = 0) -> Any:
    """Return the checksum of records that stand behind `begun` others."""
    cluster = MemoryCluster(lambda: 0)
    cluster.create(TopicSpec("orders", 1))
    for record in (*[FIRST] * begun, *records):
        cluster.append("orders", 0, record)
    return (await checksum(MemoryLog(cluster), "orders", 0, (begun, begun + len(records)))).sum


async def test_all_of_a_record_counts_but_its_offset() -> None:
    same = await summed(FIRST, SECOND)
    assert same[0] == 2
    assert await summed(FIRST, SECOND, begun=3) == same
    others = [
        (SECOND, FIRST),
        (FIRST, SECOND._replace(value=b"")),
        (FIRST, SECOND._replace(key=None)),
        (FIRST, SECOND._replace(record_time_ms=6)),
        (FIRST, SECOND._replace(headers=(("h", b"2"),))),
    ]
    for other in others:
        assert await summed(*other) != same


RANGE = {
    "topic": "orders",
    "partition": 3,
    "from_offset": 5,
    "to_offset": 9,
    "target": "eu.orders",
    "target_from": 7,
    "target_to": 11,
    "schema_ids": False,
}
EU, US = "http://127.0.0.1:1", "http://127.0.0.1:2"
COMMAND = f"mirror verify orders --from eu --to us --url {US} --source-url {EU}"


def serve(monkeypatch, ranges, sum_of, topics=()):
    """Answer as two regions without a link; `sum_of` takes the URL and the query."""

    async def answer(url, path, _access):
        if path == "/status":
            return {"region": "eu" if url == EU else "us"}
        if path.startswith("/mirror/checksum"):
            return {"sum": sum_of(url, dict(parse_qsl(urlsplit(path).query)))}
        return {"ranges": ranges, "partitions": [], "topics": topics, "silent": [], "source": None}

    monkeypatch.setattr(mirror_verify, "get_json", answer)


def test_a_difference_is_named_and_ends_with_exit_code_1(monkeypatch: pytest.MonkeyPatch) -> None:
    serve(monkeypatch, [RANGE], lambda url, _: [4, url])
    found = CliRunner().invoke(main, COMMAND)
    assert found.exit_code == 1
    assert "orders/3, offsets 5 to 9: 4 records, 4 in the copy, and they differ" in found.stdout
    serve(monkeypatch, [RANGE], lambda *_: [4, "same"])
    found = CliRunner().invoke(main, COMMAND + " --json")
    assert (found.exit_code, json.loads(found.stdout)["records"]) == (0, 4)


@pytest.mark.parametrize("gone", [0, 1])
def test_nothing_to_compare_ends_with_exit_code_1(
    monkeypatch: pytest.MonkeyPatch, gone: int
) -> None:
    serve(monkeypatch, [RANGE] * gone, lambda *_: None)
    found = CliRunner().invoke(main, COMMAND)
    assert found.exit_code == 1
    assert "no records to compare" in found.stdout
    assert ("1 ranges skipped: deleted by retention" in found.stdout) == bool(gone)


def test_a_topic_that_the_source_no_longer_lists_fails_the_comparison(monkeypatch):
    missing = {"topic": "orders-2", "state": "waiting", "reason": "SourceTopicMissing"}

    serve(monkeypatch, [RANGE], lambda *_: [4, "same"], [missing])
    result = CliRunner().invoke(main, COMMAND + " --wait 0")

    assert result.exit_code == 1
    assert "orders-2: an unknown number of offsets" in result.stdout


@pytest.mark.parametrize(("damaged", "request_count"), [(None, 2), (7, 2 + 2 * 16)])
def test_small_ranges_are_compared_together_and_a_difference_is_still_located(
    monkeypatch, damaged, request_count
):
    ranges = [
        RANGE | {"from_offset": n, "to_offset": n + 1, "target_from": n, "target_to": n + 1}
        for n in range(16)
    ]
    requests = []

    def sum_of(url, query):
        requests.append(query)
        offsets = range(int(query["from_offset"]), int(query["to_offset"]))
        return [len(offsets), url if damaged in offsets else "same"]

    serve(monkeypatch, ranges, sum_of)
    result = json.loads(CliRunner().invoke(main, COMMAND + " --json").stdout)

    different = [range_["from_offset"] for range_ in result["different"]]
    assert different == ([] if damaged is None else [damaged])
    assert (result["records"], len(requests)) == (16 - len(different), request_count)
