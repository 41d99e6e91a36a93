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

    assert status == 400
    assert answer["error"]["message"].startswith(f"{name} = ")
    assert (await node.get("/state/e"))[0] == 404
    assert (await node.read("/kv/jobs/e"))["value"] is None


@pytest.mark.parametrize(("path", "body"), WRITES)
async def test_a_condition_or_key_in_a_header_refuses_a_write(nodes, path, body):
    for name, value in {
        "If-None-Match": "*",
        "If-Match": '"1"',
        "If-Unmodified-Since": "Thu, 01 Jan 2026 00:00:00 GMT",
        "If-Modified-Since": "Thu, 01 Jan 2026 00:00:00 GMT",
        "Idempotency-Key": "a1",
        "X-Idempotency-Key": "a1",
    }.items():
        if path == "/state" and name in ("If-None-Match", "If-Match", "Idempotency-Key"):
            continue
        await assert_refused(nodes[0], name, path, body, {name: value})


async def test_a_read_refuses_only_the_conditions_that_a_whole_answer_does_not_meet(nodes):
    await assert_refused(nodes[0], "If-Match", "/state", headers={"If-Match": '"1"'})
    cached = {"If-None-Match": '"1"', "Idempotency-Key": "a1"}

    assert (await ask(nodes[0], "/state", headers=cached))[0] == 200


@pytest.mark.parametrize(
    ("target", "body"),
    [
        (f"/kv/shared/e?token={AHEAD}", None),
        ("/kv/shared/e?changed_from=1", None),
        ("/kv/jobs/e?max_staleness_s=1&stale=true", None),
        (f"/status?token={AHEAD}", None),
        ("/state/e?changed_from=1", None),
        ("/state/e?max_staleness=1", None),
        ("/state/e?maxStalenessMs=1", None),
        ("/state?staleness_s=1", None),
        (f"/state/e?tokens={AHEAD}", None),
        (f"/state/e?after={AHEAD}", None),
        ("/watch?on-stale=fail", None),
        ("/kv/jobs/e?dry_run=true", {"value": 2}),
        ("/kv/jobs/e?expected=0", {"value": 2}),
        ("/state?max_staleness_s=1", put("e", {})),
        ("/state?dry_run=1", put("e", {})),
        ("/state?dry_run", put("e", {})),
        ("/state?dryRun=true", put("e", {})),
    ],
)
async def test_a_misspelt_or_inapplicable_parameter_is_refused(nodes, target, body):
    await assert_refused(nodes[0], target.partition("?")[2].partition("=")[0], target, body)


@pytest.mark.parametrize(
    ("target", "body"),
    [
        ("/state?_=1700000000&utm_source=x&access_token=a.b.1&stale=true", None),
        ("/status?token=secret&on_stale=wait&dry_run=true", None),
        ("/kv/jobs/e?token=&max_staleness_s=", None),
        ("/kv/jobs/e?dry_run=false&trace=1", {"value": 2}),
    ],
)
async def test_harmless_parameters_are_accepted(nodes, target, body):
    assert (await ask(nodes[0], target, body))[0] == 200
