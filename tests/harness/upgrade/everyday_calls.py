"""Command: use a node through the commands and the Python client of the release on the path.

`everyday_calls.py REGION URL SOURCE SOURCE_URL` expects the topics `orders`, `payments` and `stock`
and the group `billing`, each with the name of its region after a hyphen.
"""

import asyncio
import contextlib
import sys

from click.testing import CliRunner
from dwcp_client import Client, DwcpError, LogEntry

from dwcp.cli import main
from tests.harness.waiting import until

ROUTE = "--from {source} --to {region}"
BOTH_ENDS = f"{ROUTE} --source-url {{source_url}}"
# Each command, with a part of what it prints as JSON.
COMMANDS = {
    "status": '"version"',
    "link status": "{source}",
    "federation list": "{source}",
    "state add vms/{region} /n=1 --idempotency-key once": '"token"',
    "state get vms/{region}": '"n": 3',
    "state dump --complete": "vms/{region}",
    "kv put jobs/next 7": '"version"',
    "kv get jobs/next": '"value": 7',
    "kv locks": '"locks": []',
    "log list": "raft-{region}",
    "log read raft-{region}": "YQ==",
    "moves list": '"moves"',
    "deadletter list": '"count": 0',
    "table add stock-{region}": "stock-{region}",
    "table list": "stock-{region}",
    f"mirror add orders-{{source}} {ROUTE}": "orders-{source}",
    f"mirror add payments-{{source}} --same-name {ROUTE}": "payments-{source}",
    "mirror add-group billing-{source} --home {source}": "billing-{source}",
    "mirror list": "orders-{source}",
    "mirror status": "payments-{source}",
    f"mirror verify orders-{{source}} {BOTH_ENDS}": '"ok": true',
    f"mirror translate orders-{{source}} 0:1 {ROUTE}": '"translated": 1',
    "mirror groups": "billing-{source}",
    "mirror readiness": '"topics": "ready"',
    f"mirror cutover payments-{{source}} --dry-run {BOTH_ENDS}": "payments-{source}",
    f"failover --dry-run {ROUTE}": "orders-{source}",
    "audit verify": '"ok": true',
    "erase vms/{region} --dry-run": "vms/{region}",
}


async def use_entities(client, entity):
    await client.put(entity, {"n": 1}, type="vm", if_absent=True)
    read = await client.get(entity, token=await client.add(entity, {"/n": 1}))
    assert read.document == {"n": 2}
    await client.patch(entity, {"/power": "on"}, if_match=read.etag)
    try:
        await client.delete(entity, if_match=read.etag)
    except DwcpError as error:
        reason = error.reason
    assert reason == "PreconditionFailed"
    assert [one.entity async for one in client.query(entity, where={"/n": 2})] == [entity]
    async with contextlib.aclosing(client.watch(entity, start="start")) as changes:
        assert (await anext(changes)).entity == entity


async def use_keys(keys):
    stored = await keys.put("jobs/first", "a", expected=0)
    assert [pair async for pair in keys.scan("jobs/")] == [("jobs/first", stored)]
    async with keys.lock("nightly") as lock:
        assert (await keys.get(lock.key)).version == lock.fence


async def use_client(region, url):
    async with Client(url) as client:
        await use_entities(client, f"vms/{region}")
        await use_keys(client.keys)
        entry = LogEntry(1, 1, b"a")
        await client.append_log(f"raft-{region}", [entry])
        assert [one.data async for one in client.read_log(f"raft-{region}")] == [b"a"]
        assert (await client.health()).region == region


async def run_command(line, expected, url):
    """Repeat a command until it succeeds: what an earlier one has begun may take a while."""
    words = [*line.split(), "--url", url, "--json"]

    async def has_printed():
        result = await asyncio.to_thread(CliRunner().invoke, main, words, catch_exceptions=False)
        sys.stderr.write(result.output)
        has_run = result.exit_code in (0, 1)  # 1: a finding, such as that keys are at risk
        return has_run and expected in result.stdout

    await until(has_printed, 60, f"{expected} from dwcp {line}")


async def use_node(region, url, source, source_url):
    await use_client(region, url)
    names = {"region": region, "source": source, "source_url": source_url}
    for line, expected in COMMANDS.items():
        await run_command(line.format(**names), expected.format(**names), url)


if __name__ == "__main__":
    asyncio.run(use_node(*sys.argv[1:]))
