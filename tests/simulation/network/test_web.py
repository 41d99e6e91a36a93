"""The HTTP API: state in and out, watching, errors, metrics."""

import asyncio
import io
import json
from typing import Any
from unittest.mock import AsyncMock, patch

import aiohttp
import pytest
from prometheus_client.parser import text_string_to_metric_families
from yarl import URL

from dwcp.node.region_node import RegionNode
from schemas.errors import LogUnavailableError, OutcomeUnknownError
from streams import topics
from streams.state.live import plain_watch
from streams.worker.app import BODY_BYTES_MAX
from tests.harness.memory_region import (
    wall_ms,
)
from tests.harness.waiting import until
from tests.harness.web_node import WebNode, one_node, put

Json = Any


async def test_an_entity_is_put_patched_and_deleted(node: WebNode) -> None:
    began_ms = wall_ms()
    (dot,) = await node.write(put("vm-17", {"power": "on", "n": 1}))
    status, body = await node.get("/state/vm-17")

    assert status == 200
    assert (body["entity"], body["type"]) == ("vm-17", "vm")
    assert body["document"] == {"power": "on", "n": 1}
    version = body["version"]
    assert (version["region"], version["offset"], version["index"]) == (
        "eu-west",
        dot["offset"],
        dot["index"],
    )
    assert began_ms <= version["wall_ms"] <= wall_ms()

    await node.write({"entity": "vm-17", "patch": {"/power": "off", "/a/b": [1]}, "remove": ["/n"]})
    assert (await node.get("/state/vm-17"))[1]["document"] == {"power": "off", "a": {"b": [1]}}

    await node.write(put("vm-17", None))
    status, body = await node.get("/state/vm-17")
    assert (status, body["error"]["reason"]) == (404, "NotFound")


async def test_places_come_back_in_the_order_of_the_changes(node: WebNode) -> None:
    changes = [put(f"vm-{n}", {"n": n}) for n in range(200)]
    stored = await node.write(*changes)
    versions = [(await node.get(f"/state/vm-{n}"))[1]["version"] for n in range(0, 200, 20)]

    assert len(stored) == 200
    assert [(v["offset"], v["index"]) for v in versions] == [
        (dot["offset"], dot["index"]) for dot in stored[::20]
    ]
    assert {dot["region"] for dot in stored} == {"eu-west"}


@pytest.mark.parametrize("entity", ["a/b/c", "größe ß", "50%", "q?x=1&y", "#", "..", "/", "a//b"])
async def test_any_name_of_an_entity_can_be_asked_for(node: WebNode, entity: str) -> None:
    await node.write(put(entity, {"is": entity}))
    quoted = "".join(f"%{byte:02X}" for byte in entity.encode())
    url = URL(node.url).with_path(f"/state/{quoted}", encoded=True)
    async with node.world.http.get(url) as response:
        body = await response.json()

    assert (response.status, body.get("document")) == (200, {"is": entity})


async def test_all_entities_are_listed_by_prefix_and_type(node: WebNode) -> None:
    await node.write(
        put("vm-1", {"a": "ß"}),
        put("vm-2", {"b": 1}),
        put("job-1", {"c": 1}, "job"),
        put("vm-3", {"gone": True}),
    )
    await node.write(put("vm-3", None), {"entity": "vm-2", "type": "vm", "patch": {"/b": 2}})

    def line(entity: str, document: Json, kind: str = "vm") -> Json:
        return {"entity": entity, "type": kind, "document": document}

    def by_name(lines: list[Json]) -> list[Json]:
        return sorted(lines, key=lambda one: str(one["entity"]))

    job = line("job-1", {"c": 1}, "job")
    first, second = line("vm-1", {"a": "ß"}), line("vm-2", {"b": 2})
    assert by_name(await node.lines("/state")) == [job, first, second]
    assert by_name(await node.lines("/state?prefix=vm-")) == [first, second]
    assert by_name(await node.lines("/state?type=job")) == [job]
    assert by_name(await node.lines("/state?prefix=vm-&type=job")) == []


async def test_a_long_list_is_complete(node: WebNode) -> None:
    names = [f"vm-{n:04}" for n in range(999)]
    await node.write(*(put(name, {"text": "x" * 100}) for name in names))

    assert sorted(line["entity"] for line in await node.lines("/state")) == names


async def next_lines(response: aiohttp.ClientResponse, count: int) -> list[Json]:
    """Read lines that say something."""
    found: list[Json] = []
    async with asyncio.timeout(60):
        while len(found) < count:
            line = await response.content.readline()
            assert line, "the watch ended"
            if line.strip():
                found.append(json.loads(line))
    return found


async def test_a_watch_tells_of_changes_as_they_come(node: WebNode) -> None:
    await node.write(put("vm-1", {"n": 0}))
    async with node.client.get("/watch?prefix=vm-") as response:
        assert response.content_type == "application/x-ndjson"
        await node.write(put("vm-1", {"n": 1}), put("job-1", {}), put("vm-2", {"n": 2}))
        first = await next_lines(response, 2)
        await node.write(put("vm-1", None))
        (last,) = await next_lines(response, 1)

    assert sorted(first, key=lambda one: str(one["entity"])) == [
        put("vm-1", {"n": 1}),
        put("vm-2", {"n": 2}),
    ]
    assert last == put("vm-1", None) | {"absence": "deleted"}


async def test_a_client_that_leaves_a_streamed_answer_is_no_error(node, monkeypatch, caplog):
    monkeypatch.setattr(plain_watch, "KEEP_ALIVE_S", 0.02)
    own_count = len(node.manager.view.watchers)
    async with node.client.get("/watch"):
        pass

    await until(lambda: not node.connections, 60, "the handler's end")
    await until(lambda: len(node.manager.view.watchers) == own_count, 60, "the watcher's end")
    assert [record.message for record in caplog.records if record.exc_info] == []


async def test_a_watcher_that_left_is_forgotten(
    node: WebNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(plain_watch, "KEEP_ALIVE_S", 0.02)
    own_count = len(node.manager.view.watchers)
    async with node.client.get("/watch"):
        assert len(node.manager.view.watchers) == own_count + 1

    await until(lambda: len(node.manager.view.watchers) == own_count, 60, "the watcher's end")


async def test_too_many_watchers_are_told_so(node, monkeypatch):
    monkeypatch.setattr("streams.state.live.plain_watches.WATCHERS_MAX", 1)
    async with node.client.get("/watch"):
        status, body = await node.get("/watch")

    assert (status, body["error"]["reason"]) == (503, "TooManyWatchers")


BAD_BODIES: dict[str, tuple[bytes, str]] = {
    "nothing": (b"", "send JSON"),
    "no JSON": (b"{", "send JSON"),
    "no UTF-8": (b'{"entity": "\xff"}', "send JSON"),
    "too deep": (b"[" * 50_000, "send JSON"),
    "a list": (b"[]", "send one change"),
    "a number": (b"5", "send one change"),
    "no changes": (b'{"changes": []}', "send one change"),
    "changes no list": (b'{"changes": {}}', "send one change"),
    "too many changes": (json.dumps({"changes": [{}] * 1_001}).encode(), "1 to 1000"),
    "change no object": (b'{"changes": [5]}', "send an object"),
    "no entity": (b'{"document": {}}', "name the entity"),
    "entity a number": (b'{"entity": 5, "document": {}}', "wrong type"),
    "entity empty": (b'{"entity": "", "document": {}}', "1 to 1,024 bytes"),
    "entity half a pair": (b'{"entity": "\\ud800", "document": {}}', "valid Unicode"),
    "type half a pair": (b'{"entity": "e", "type": "\\ud800", "document": {}}', "valid Unicode"),
    "unknown field": (b'{"entity": "e", "documents": {}}', "known are entity, type"),
    "neither": (b'{"entity": "e"}', "either document, or patch"),
    "both": (b'{"entity": "e", "document": {}, "patch": {"/a": 1}}', "either document, or patch"),
    "document a list": (b'{"entity": "e", "document": []}', "wrong type"),
    "document NaN": (b'{"entity": "e", "document": {"a": NaN}}', "a JSON value"),
    "patch empty": (b'{"entity": "e", "patch": {}}', "at least one field"),
    "path no pointer": (b'{"entity": "e", "patch": {"a": 1}}', "JSON Pointer"),
    "path half a pair": (b'{"entity": "e", "patch": {"/\\ud800": 1}}', "valid Unicode"),
    "remove a number": (b'{"entity": "e", "remove": [5]}', "JSON Pointer"),
    "value infinite": (b'{"entity": "e", "patch": {"/a": Infinity}}', "a finite one"),
}


async def test_a_bad_body_is_refused_with_a_remedy_and_does_no_harm(node: WebNode) -> None:
    for case, (body, remedy) in BAD_BODIES.items():
        async with node.client.post("/state", data=body) as response:
            answer = await response.json()

        assert (response.status, answer["error"]["reason"]) == (400, "InvalidChange"), case
        assert remedy in answer["error"]["message"]
        assert len(answer["error"]["message"]) < 1_000
        assert await node.write(put("after", {}))
        assert [line["entity"] for line in await node.lines("/state")] == ["after"]


@pytest.mark.parametrize(
    "bad",
    [
        {"entity": "e", "patch": {"a": 1}},
        {"entity": "", "document": {}},
        {"entity": "e", "remove": ["x"]},
        {"entity": "e", "document": {"a": "\ud800"}},
    ],
)
async def test_of_several_changes_all_are_taken_or_none(node: WebNode, bad: Json) -> None:
    ends = await node.log.end_offsets(topics.STATE)

    status, _ = await node.post("/state", {"changes": [put("good", {}), bad, put("good too", {})]})
    await node.producer.flush()

    assert status == 400
    assert await node.log.end_offsets(topics.STATE) == ends


async def test_a_body_in_a_charset_nobody_knows_is_json_all_the_same(node: WebNode) -> None:
    headers = {"Content-Type": "application/json; charset=klingon"}
    body = json.dumps(put("vm-1", {})).encode()
    async with node.client.post("/state", data=body, headers=headers) as response:
        assert response.status == 200


async def test_a_body_over_the_limit_is_refused(node: WebNode) -> None:
    large = json.dumps(put("vm-1", {"text": "x" * BODY_BYTES_MAX})).encode()
    status, body = await node.request("POST", "/state", data=io.BytesIO(large))

    assert (status, body["error"]["reason"]) == (413, "BodyTooLarge")


@pytest.mark.parametrize("method", ["GET", "POST", "PUT", "DELETE"])
async def test_an_unknown_route_is_an_error_in_json(node: WebNode, method: str) -> None:
    async with node.client.request(method, "/nowhere") as response:
        body = await response.json()

    assert (response.status, body["error"]["reason"]) == (404, "NotFound")
    assert "/nowhere" in body["error"]["message"]


@pytest.mark.parametrize(
    ("method", "path", "allowed"),
    [
        ("PUT", "/state", "GET,HEAD,POST"),
        ("DELETE", "/state/vm-1", "GET,HEAD"),
        ("POST", "/watch", "GET,HEAD"),
        ("POST", "/metrics", "GET,HEAD"),
    ],
)
async def test_a_wrong_method_is_an_error_in_json(
    node: WebNode, method: str, path: str, allowed: str
) -> None:
    async with node.client.request(method, path) as response:
        body = await response.json()

    assert (response.status, body["error"]["reason"]) == (405, "MethodNotAllowed")
    assert response.headers["Allow"] == allowed


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (LogUnavailableError("no broker"), "LogUnavailable"),
        (OutcomeUnknownError("no answer"), "OutcomeUnknown"),
    ],
)
async def test_a_log_that_fails_is_an_answer_to_try_later(
    node: WebNode, error: Exception, reason: str
) -> None:
    with patch.object(node.log, "append", AsyncMock(side_effect=error)):
        status, body = await node.post("/state", put("vm-1", {}))

    assert (status, body["error"]) == (503, {"reason": reason, "message": str(error)})
    assert body["maybe_stored"] == [0] * (reason == "OutcomeUnknown")
    assert await node.write(put("vm-1", {}))


async def test_a_change_too_large_for_the_log_is_refused_for_good(node: WebNode) -> None:
    """The body limit is larger than the topic's in production."""
    await node.log.set_topic_settings(topics.STATE, {"max.message.bytes": "1000"})
    status, body = await node.post("/state", put("vm-1", {"text": "x" * 2_000}))

    assert (status, body["error"]["reason"]) == (413, "RecordTooLarge")


@pytest.fixture
async def node_with_status(monkeypatch):
    """Its status is what the test puts into `status`."""
    status = {"region": "eu-west"}
    monkeypatch.setattr(RegionNode, "status", lambda _: status)
    async with one_node() as node:
        yield node, status


async def test_the_status_is_what_the_node_says(node_with_status) -> None:
    node, status = node_with_status
    status["größe"] = [1, None]

    assert await node.get("/status") == (200, {"region": "eu-west", "größe": [1, None]})


ENCODING_UNITS = ("units", "raw_bytes", "encoded_bytes", "cpu_seconds")
FLOW: Json = {
    "key_units": 1,
    "baseline_units": 1,
    "nacks": 2,
    "encodings": {"window": {"units": 10, "raw_bytes": 1_000, "encoded_bytes": 100, "cpu_s": 0.25}},
}
LINK: Json = {
    "peer": 'us-"east"\n',
    "address": "h:1",
    "state": "up",
    "error": "",
    "sessions": 2,
    "rewinds": 1,
    "units": 10,
    "raw_bytes": 1_000,
    "encoded_bytes": 100,
    "wire_bytes": 132,
    "payload_wire_bytes": 120,
    "copied_bytes": 500,
    "cuts": 3,
    "probes": 2,
    "probe_bytes": 9_000,
    "repeated_share": 0.25,
    "limited_share": 0.5,
    "flows": {"dwcp.state": FLOW},
    "rate_bytes_s": 5e6,
    "rtt_ms": 12.5,
    "clock_ahead_ms": None,
    "acked": {"0": 5},
}
STATUS: Json = {
    "entities": 7,
    "tombstones": 5,
    "uptime_s": 1.5,
    "changes_folded": {"eu-west": 3, "us-east": 4},
    "changes_superseded": {"us-east": 2},
    "duplicates": {"us-east": 1},
    "deadletters": {"UnknownSchema": 2},
    "contradictions": {},
    "refused_connections": {"BadFrame": 1},
    "refused_requests": {"Unauthorized": 3},
    "encryption": {"is_plain": False, "tls": {"expires_in_s": 86_400}},
    "ownership": {
        "holds": [0, 2],
        "troubles": {"3": {"reason": "LogTruncated", "message": "it ends at 5"}},
    },
    "lag": {"us-east": 9},
    "visible_ms": {"count": 1, "p50": 1.0, "p99": 2.0, "buckets": {}},
    "links_out": [LINK, LINK | {"peer": "ap", "state": "down", "rtt_ms": None}],
    "links_in": [{"peer": "ap", "wire_bytes": 50, "flows": {}}],
    "region": "eu-west",
    "staleness_s": {"us-east": 1.5},
    "health": "degraded",
    "problems": [{"module": "links", "kind": "link_down", "severity": "degraded"}] * 2,
    "modules": {
        "state": {"health": "ok", "cause": ""},
        "links": {"health": "degraded", "cause": "ap: refused"},
        "mirror": {"health": "off", "cause": ""},
    },
    "copies": [
        {
            "from": "ap",
            "to": "eu-west",
            "topic": "orders",
            "state": "up",
            "lag_s": 0.5,
            "records": 9,
        },
        {
            "from": "eu-west",
            "to": "ap",
            "topic": "bills",
            "state": "up",
            "lag_s": 0.5,
            "records": 9,
        },
    ],
    "baselines": {
        "made": 4,
        "held": [{"region": "eu-west", "bytes": 5}] * 2,
        "evicted_by_peers": [],
    },
}


async def test_the_metrics_are_what_prometheus_reads(node_with_status) -> None:
    node, status = node_with_status
    status.update(STATUS)
    async with node.client.get("/metrics") as response:
        assert response.content_type == "text/plain"
        families = list(text_string_to_metric_families(await response.text()))
    samples = {
        (sample.name, *sample.labels.values()): sample.value
        for family in families
        for sample in family.samples
        if not family.name.startswith(("process_", "dwcp_http_"))
    }

    expected: dict[tuple[str, ...], float] = {
        ("dwcp_hde_held_bytes", "eu-west"): 10,
        ("dwcp_entities",): 7,
        ("dwcp_tombstones",): 5,
        ("dwcp_uptime_seconds",): 1.5,
        ("dwcp_changes_folded_total", "eu-west"): 3,
        ("dwcp_changes_folded_total", "us-east"): 4,
        ("dwcp_changes_superseded_total", "eu-west"): 0,
        ("dwcp_changes_superseded_total", "us-east"): 2,
        ("dwcp_duplicates_total", "us-east"): 1,
        ("dwcp_deadletters_total", "UnknownSchema"): 2,
        ("dwcp_refused_connections_total", "BadFrame"): 1,
        ("dwcp_refused_requests_total", "Unauthorized"): 3,
        ("dwcp_certificate_expires_seconds",): 86_400,
        ("dwcp_partitions_held",): 2,
        ("dwcp_partition_trouble", "3", "LogTruncated"): 1,
        ("dwcp_lag_offsets", "us-east"): 9,
        ("dwcp_visible_milliseconds", "0.5"): 1,
        ("dwcp_visible_milliseconds", "0.99"): 2,
        ("dwcp_visible_seconds", "0.5"): 0.001,
        ("dwcp_visible_seconds", "0.99"): 0.002,
        ("dwcp_staleness_seconds", "us-east"): 1.5,
        ("dwcp_healthy",): 0,
        ("dwcp_problem", "link_down", "links", "degraded"): 1,
        ("dwcp_module_health", "state"): 0,
        ("dwcp_module_health", "links"): 1,
        ("dwcp_baselines_made_total",): 4,
        ("dwcp_mirror_lag_seconds", "ap", "orders"): 0.5,
        ("dwcp_mirror_state", "ap", "up", "orders"): 1,
        ("dwcp_mirror_source_state", "ap", "up", "bills"): 1,
        ("dwcp_mirror_source_lag_seconds", "ap", "bills"): 0.5,
        ("dwcp_contradictions_total", "ap"): 0,
        ("dwcp_refused_requests_total", "Forbidden"): 0,
        ("dwcp_mirror_records_total", "ap", "orders"): 9,
        ("dwcp_link_received_bytes_total", "ap"): 50,
        ("dwcp_link_limited_ratio", "h:1", LINK["peer"]): 0.5,
        ("dwcp_link_limited_ratio", "h:1", "ap"): 0.5,
        ("dwcp_link_repeated_ratio", "h:1", LINK["peer"]): 0.25,
        ("dwcp_link_repeated_ratio", "h:1", "ap"): 0.25,
        ("dwcp_link_up", "h:1", LINK["peer"]): 1,
        ("dwcp_link_up", "h:1", "ap"): 0,
        ("dwcp_link_rtt_milliseconds", "h:1", LINK["peer"]): 12.5,
        ("dwcp_link_rtt_seconds", "h:1", LINK["peer"]): 0.0125,
        ("dwcp_link_rate_bytes", "h:1", LINK["peer"]): 5e6,
        ("dwcp_link_rate_bytes", "h:1", "ap"): 5e6,
        **{
            (f"dwcp_link_{name}_total", "h:1", peer): LINK[name]
            for name in (
                *("units", "raw_bytes", "encoded_bytes", "wire_bytes", "copied_bytes"),
                "payload_wire_bytes",
                *("sessions", "rewinds", "cuts", "probes", "probe_bytes"),
            )
            for peer in (LINK["peer"], "ap")
        },
        **{
            (f"dwcp_hde_{name}_total", "out", peer, "dwcp.state"): value
            for name, value in FLOW.items()
            if name != "encodings"
            for peer in (LINK["peer"], "ap")
        },
        **{
            (f"dwcp_hde_encoding_{unit}_total", "out", "window", peer, "dwcp.state"): value
            for unit, value in zip(
                ENCODING_UNITS, FLOW["encodings"]["window"].values(), strict=True
            )
            for peer in (LINK["peer"], "ap")
        },
    }
    counters = ("dwcp_deadletters", "dwcp_contradictions", "dwcp_refused")
    zeros = {key: 0 for key in samples if key[0].startswith(counters)}
    assert samples == zeros | expected
    assert all(family.documentation for family in families)
