"""What programs of 0.5.0 rely on."""

import asyncio
import contextlib
import json
import time

import pytest
from aiohttp import web
from dwcp_client import Client, DwcpError

from connectors.log import NewRecord
from streams.mirror.rules.rule import Rule
from streams.web import openapi
from tests.harness.simulated.mirror_routes import mirroring, row
from tests.harness.simulated.topology import simulated

COMPONENTS = {
    "parameters": "entity key number limit page token max_staleness_s on_stale dry_run where",
    "headers": "ETag Dwcp-Filtered",
    "requestBodies": "Mirrored",
    "responses": "Object Page Error AnyError",
}
STATUS = {"region": "a", "node": "a-0", "is_ready": True, "modules": {}, "problems": []}
CALLS = {
    "read": lambda dwcp: dwcp.health(),
    "append": lambda dwcp: dwcp.append_log("journal", [(1, 1, b"")], wait="none", wait_s=0),
}


@contextlib.asynccontextmanager
async def client_of_slow_nodes(node_count, delay_s, **options):
    """Yield a client whose nodes have answered once, and from then on take `delay_s`."""
    is_slow = False

    async def answer(_request):
        await asyncio.sleep(delay_s if is_slow else 0)
        return web.json_response(STATUS)

    runner = web.ServerRunner(web.Server(answer, handler_cancellation=True), shutdown_timeout=0.1)
    await runner.setup()
    ports = range(6066, 6066 + node_count)
    try:
        for port in ports:
            await web.TCPSite(runner, "127.0.0.1", port).start()
        async with Client([f"http://127.0.0.1:{port}" for port in ports], **options) as dwcp:
            await dwcp.health()
            is_slow = True
            yield dwcp
    finally:
        await runner.cleanup()


@pytest.mark.parametrize(("call", "node_count"), [("read", 1), ("append", 1), ("append", 2)])
async def test_a_call_to_silent_nodes_ends_at_its_timeout(call, node_count):
    async with client_of_slow_nodes(node_count, 1_000, timeout_s=12) as dwcp:
        began_s = time.monotonic()
        with pytest.raises(DwcpError, match="no answer in time") as caught:
            await CALLS[call](dwcp)

        assert 12 <= round(time.monotonic() - began_s, 1) <= 12.5  # a last probe takes 0.5 s
        assert caught.value.is_outcome_unknown == (call == "append")


async def test_a_slow_node_has_the_whole_timeout():
    async with client_of_slow_nodes(1, 11, timeout_s=12) as dwcp:
        assert (await dwcp.health()).node == "a-0"


def test_the_names_of_openapi_resolve():
    components = json.loads(openapi.description())["components"]

    for kind, names in COMPONENTS.items():
        assert components[kind].keys() >= {*names.split()}
    for name, parameter in components["parameters"].items():
        is_in_path = name in ("entity", "key", "number")
        assert (parameter["name"], parameter["in"]) == (name, "path" if is_in_path else "query")
    assert components["parameters"]["limit"]["schema"]["default"] == 50
    assert components["headers"]["Dwcp-Filtered"]["schema"]["enum"] == ["true"]
    schemas = {
        name: component["content"]["application/json"]["schema"]
        for name, component in (components["responses"] | components["requestBodies"]).items()
    }
    assert schemas["Error"] == {"$ref": "#/components/schemas/Error"}
    assert schemas["Object"] == {"type": "object"}
    assert schemas["Page"]["required"] == ["next"]
    assert schemas["Mirrored"]["required"] == ["from", "topic"]


def is_mirror_healthy(node):
    return node.product.status()["modules"]["mirror"]["health"] == "ok"


@simulated
async def test_a_first_copy_at_its_own_limit_is_healthy():
    pair = await mirroring(["ab"], {})
    for number in range(120):
        pair["a"].cluster.append("orders", 0, NewRecord(None, b"%d" % number + bytes(20_000)))
    await pair["b"].node.mirror.rule_store.save([Rule("a", "orders", limit_mib_s=0.02)])

    for _ in range(16):
        await pair.sleep(5)
        assert is_mirror_healthy(pair["a"].node)
        assert is_mirror_healthy(pair["b"].node)
    assert row(pair["b"], "orders")["lag_s"] > 60
