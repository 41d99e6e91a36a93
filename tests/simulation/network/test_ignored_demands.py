"""No route answers 200 to a token, bound, condition or dry run that it ignores."""

import pytest

from tests.harness.web_node import put

AHEAD = "0.us-east.7"
WRITES = [("/state", put("e", {"n": 2})), ("/kv/jobs/e", {"value": 2}), ("/sessions/jobs", {})]


async def ask(node, path, body=None, headers=None):
    method = "GET" if body is None else "POST"
    async with node.client.request(method, path, json=body, headers=headers) as answer:
        return answer.status, (await answer.json()) if answer.status == 400 else None


async def assert_refused(node, name, path, body=None, headers=None):
    status, answer = await ask(node, path, body, headers)

    assert status == 400, path
    assert answer["error"]["message"].startswith(f"{name} = ")
    assert (await node.get("/state/e"))[0] == 404
    assert (await node.read("/kv/jobs/e"))["value"] is None


@pytest.mark.parametrize(("path", "body"), WRITES)
async def test_a_condition_in_a_header_refuses_a_write(leader, path, body):
    for name, value in {
        "If-None-Match": "*",
        "If-Match": '"1"',
        "If-Unmodified-Since": "Thu, 01 Jan 2026 00:00:00 GMT",
    }.items():
        if path == "/state" and name in ("If-None-Match", "If-Match"):
            continue
        await assert_refused(leader, name, path, body, {name: value})


@pytest.mark.parametrize(("path", "body"), WRITES)
async def test_headers_that_set_no_condition_do_not_refuse_a_write(leader, path, body):
    for name in ("Idempotency-Key", "X-Idempotency-Key", "If-Modified-Since", "If-Range"):
        assert (await ask(leader, path, body, {name: "0"}))[0] == 200


async def test_both_names_of_an_idempotency_key_are_honoured_at_any_node(two_nodes):
    change = {"entity": "e", "add": {"/n": 1}}
    for node in two_nodes:
        for name in ("X-Idempotency-Key", "Idempotency-Key"):
            status, answer = await node.post("/state", change, {name: "a1"})
            assert status == 200

    assert (await node.read(f"/state/e?token={answer['token']}"))["document"] == {"n": 1}


async def test_a_large_limit_lists_the_entities_of_all_nodes_in_order(two_nodes):
    ids = [f"e{number}" for number in range(9)]
    _, written = await two_nodes[0].post("/state", {"changes": [put(name, {}) for name in ids]})

    lines = await two_nodes[0].lines(f"/state?limit=100000&token={written['token']}")

    assert [line["entity"] for line in lines] == ids


async def test_a_read_whose_condition_holds_succeeds(node):
    await node.write(put("e", {}))
    etag = (await node.read("/state/e"))["etag"]

    for path, headers, status in [
        ("/state/e", {"If-Match": etag}, 200),
        ("/state/e", {"If-Match": '"other"'}, 412),
        ("/state/e", {"If-Match": f'"a,b" ,, W/"c",{etag}'}, 200),
        ("/state/e", {"If-Match": f"W/{etag}"}, 412),
        ("/state/e", {"If-Match": '"*"'}, 412),
        ("/state/e", {"If-Match": etag, "If-None-Match": etag}, 304),
        ("/state/e", {"If-Match": '"other"', "If-None-Match": etag}, 412),
        ("/state/absent", {"If-Match": etag}, 404),
        ("/state/absent", {"If-None-Match": "*"}, 404),
        ("/state/e", {"If-Match": "*"}, 200),
        ("/status", {"If-Match": "*"}, 200),
        ("/state/e", {"If-Unmodified-Since": "Thu, 01 Jan 2026 00:00:00 GMT"}, 200),
    ]:
        assert (await ask(node, path, headers=headers))[0] == status


async def test_an_unchanged_entity_is_not_sent_again_by_any_node(two_nodes):
    _, written = await two_nodes[0].post("/state", put("e", {}))
    etag = (await two_nodes[0].read(f"/state/e?token={written['token']}"))["etag"]

    for node in two_nodes:
        for path, known, status in [
            ("/state/e", etag, 304),
            ("/state/e", f'"other", W/{etag}', 304),
            ("/state/e", '"other"', 200),
            ("/state/e", "*", 304),
            ("/state/e", '"*"', 200),
            ("/state/e", f'"other{etag}', 200),
            ("/state/e?versions=5", etag, 200),
            ("/state/e?versions=5", "*", 304),
        ]:
            async with node.client.get(path, headers={"If-None-Match": known}) as answer:
                assert (answer.status, answer.headers["ETag"]) == (status, etag)


async def test_a_misspelt_yes_is_refused_where_no_would_leave_something_out(leader):
    for word in ("ture", "Tru", "yse", "t", "y", '"true"'):  # codespell:ignore
        await assert_refused(leader, "deleted", f"/state?deleted={word}")
        await assert_refused(leader, "waiters", f"/consensus?waiters={word}")
        assert (await ask(leader, f"/kv/jobs/e?stale={word}"))[0] == 200
    for word in ("", "undefined", "null", "None", "<nil>", "flase", "f", "n"):  # codespell:ignore
        assert (await ask(leader, f"/state?deleted={word}"))[0] == 200


async def test_lines_are_plain_bytes_only_for_a_client_that_accepts_nothing_else(node):
    for accepted, media_type in [
        ("application/octet-stream", "application/octet-stream"),
        ("application/x-ndjson, application/octet-stream", "application/x-ndjson"),
        ("application/json", "application/x-ndjson"),
    ]:
        for path in ("/state", "/audit"):
            async with node.client.get(path, headers={"Accept": accepted}) as answer:
                assert (answer.status, answer.content_type) == (200, media_type)


async def test_the_one_line_of_a_search_can_be_had_as_json(node):
    path = "/keys/remains?subject=patients/17"
    async with node.client.get(path, headers={"Accept": "application/json"}) as answer:
        assert (await answer.json())["readable"] == []


async def test_a_weakened_etag_is_refused_with_the_place_of_the_strong_one(node):
    status, answer = await ask(node, "/state", put("e", {}), {"If-Match": 'W/"1"'})

    assert status == 400
    assert "`etag` in a read's body" in answer["error"]["message"]


async def test_no_cache_may_keep_an_answer(leader):
    for path in ("/kv/jobs/e", "/kv", "/state/absent", "/state", "/ready"):
        async with leader.client.get(path) as answer:
            assert answer.headers.get("Cache-Control") == "no-store", path


async def test_a_read_refuses_only_the_conditions_that_a_whole_answer_does_not_meet(leader):
    await assert_refused(leader, "If-Match", "/state", headers={"If-Match": '"1"'})
    cached = {"If-None-Match": '"1"', "Idempotency-Key": "a1"}

    assert (await ask(leader, "/state", headers=cached))[0] == 200


REFUSED = [
    (f"/kv/shared/e?token={AHEAD}", None),
    ("/kv/shared/e?changed_from=1", None),
    ("/kv/jobs/e?max_staleness_s=1&stale=true", None),
    (f"/kv/shared/e?token={AHEAD}", {"value": 2}),
    ("/state/e?changed_from=1", None),
    ("/state/e?changedFrom=1", None),
    ("/status?where=/n=1", None),
    ("/state?whre=/n=1", None),  # codespell:ignore
    ("/kv/jobs/e?expectd=0", {"value": 2}),  # codespell:ignore
    ("/state/e?max_staleness=1", None),
    ("/state/e?maxStalenessMs=1", None),
    ("/state?staleness_s=1", None),
    (f"/state/e?tokens={AHEAD}", None),
    (f"/state/e?after={AHEAD}", None),
    ("/watch?on-stale=fail", None),
    ("/kv/jobs/e?dry_run=true", {"value": 2}),
    ("/kv/jobs/e?expected=0", {"value": 2}),
    ("/state?dry_run=maybe", put("e", {})),
    ("/state?dry_run", put("e", {})),
    ("/state?dryRun=true", put("e", {})),
    ("/state?ttl_s=3", put("e", {})),
    ("/state?ttl=3", {"changes": [put("e", {})]}),
    ("/kv/jobs/e?ttl_ms=3000", {"value": 2}),
]


async def test_a_misspelt_or_inapplicable_parameter_is_refused(leader):
    for target, body in REFUSED:
        await assert_refused(leader, target.partition("?")[2].partition("=")[0], target, body)


HARMLESS = [
    ("/state?_=1700000000&utm_source=x&access_token=a.b.1&stale=true", None),
    ("/status?there=1&unexpected=1", None),
    ("/status?token=secret&on_stale=wait&dry_run=true", None),
    (f"/status?token={AHEAD}&max_staleness_s=1", None),
    (f"/kv/jobs/e?token={AHEAD}&max_staleness_s=1", None),
    (f"/kv/jobs/e?token={AHEAD}&max_staleness_s=1", {"value": 2}),
    ("/state?max_staleness_s=1", put("e", {})),
    ("/state?limit=100000", None),
    ("/state?limit=2147483647", None),
    ("/kv/jobs/e?token=&max_staleness_s=", None),
    ("/kv/jobs/e?dry_run=false&trace=1", {"value": 2}),
    ("/kv/jobs/e?ttl_ms=3000", {"value": 2, "ttl_ms": 3000}),
    ("/state?ttl_s=", put("e", {})),
    ("/state?ttl_s=3", {"entity": "e", "document": None}),
    ("/state?ttl_s=3", None),
]


async def test_harmless_parameters_are_accepted(leader):
    for target, body in HARMLESS:
        assert (await ask(leader, target, body))[0] == 200, target
