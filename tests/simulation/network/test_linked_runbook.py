"""Linked regions with only state, keys and logs fail over and come home.

They follow docs/runbook.md, and then the steps that `--help` gives for the single commands.
"""

import asyncio
import contextlib
import json
import re
from pathlib import Path

import pytest

from connectors.log import TopicSpec
from streams.mirror.model.key_copies import KEY_TOPICS
from tests.harness.cli import typed
from tests.harness.markdown import inline_code, shell_blocks
from tests.harness.repository import ROOT
from tests.harness.simulated.nodes.world import LEAN, Timers, World
from tests.harness.simulated.region_loss import protected_regions
from tests.harness.waiting import pause_s, until

RUNBOOK = (ROOT / "docs/runbook.md").read_text()
ON = {"enabled": True}
SETTINGS = LEAN | {"mirror": ON, "consensus": ON, "state": {"partition_count": 1}}


@pytest.fixture(autouse=True)
def _own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))


def blocks_under(page, heading):
    return [block for title, block in shell_blocks(page) if title == heading]


async def steps_in_help(command, purpose):
    """Return the commands that `--help` lists under the line which begins with `purpose`."""
    text = (await typed(f"{command} --help")).output
    return re.search(rf"{purpose}.*:\n((?: +dwcp .*\n)+)", text)[1]


async def run(block):
    """Type lines until one fails; return the last exit code and all output."""
    output = ""
    for line in block.strip().splitlines():
        command, _, file = line.strip().removeprefix("dwcp ").partition(" > ")
        result = await typed(command)
        print(line, result.output, sep="\n")  # noqa: T201 - shown if the test fails
        output += result.output
        if file:
            await asyncio.to_thread(Path(file).write_text, result.stdout)
        if result.exit_code:
            break
    return result.exit_code, " ".join(output.split())


async def types(block, exit_code=0):
    code, output = await run(block)
    assert code == exit_code, output
    return output


async def repeats(block):
    async def succeeds():
        await pause_s(2)
        return (await run(block))[0] == 0

    await until(succeeds, 90, block)


def reach_simulated_kafka(world, monkeypatch):
    """`kv dump` reads Kafka itself."""
    regions = {region.bootstrap: region for region in world}

    def connect(client):
        return contextlib.nullcontext(regions[client["bootstrap_servers"]].open_log())

    monkeypatch.setattr("connectors.kafka.log.KafkaLog", connect)


async def work(region, index, wait="none"):
    """Write as a service does: an entry, a counter of the state, and two keys."""
    initial = region.name[0]
    async with region.client() as client:
        await client.append_log("scheduler", [(1, index, initial.encode())], wait=wait)
        await client.add("jobs", {"/done": 1})
        await client.keys.put("jobs/last", f"{initial}{index}")
        await client.keys.put(f"jobs/{initial}{index}", 1)


async def holdings(region):
    async with region.client() as client:
        writers = b"".join([entry.data async for entry in client.read_log("scheduler")])
        keys = [key.removeprefix("jobs/") async for key, _ in client.keys.scan("jobs/")]
        return writers, (await client.get("jobs")).document["done"], " ".join(keys)


@contextlib.asynccontextmanager
async def after_the_loss(monkeypatch):
    """Yield a world that was prepared as documented, and has lost eu-west with its last writes."""
    names, rare = ("eu-west", "us-east"), Timers.FAUST | Timers.STREAMS
    async with World(names, settings=SETTINGS, rare=rare) as world:
        home, standby = world
        await world.start()
        reach_simulated_kafka(world, monkeypatch)
        (contexts,) = blocks_under(RUNBOOK, "Before you begin")
        contexts = contexts.replace("https://eu.example.com:6066", home.node.url)
        await types(contexts.replace("https://us.example.com:6066", standby.node.url))
        await work(home, 1, wait="all")
        await work(home, 2, wait="all")
        for topic in KEY_TOPICS:  # without a user's topic, it is no standby
            await types(f"dwcp mirror add {topic} --from eu-west --to us-east")
        await repeats(blocks_under(RUNBOOK, "Fail back")[-1])

        world.cut(*names)
        await work(home, 3)
        home.kill()
        yield world


def stranded_entry():
    return json.loads(Path("stranded-entries.jsonl").read_text())


@pytest.mark.long("test_whole_failback.py")
async def test_the_runbook_moves_state_keys_and_logs(monkeypatch):
    status, failover = blocks_under(RUNBOOK, "Fail over")
    plan, failback, readiness = blocks_under(RUNBOOK, "Fail back")
    async with after_the_loss(monkeypatch) as world:
        home, standby = world
        await pause_s(20)
        assert "dwcp failover --from eu-west --to us-east" in await types(status)
        assert "Failed over" in await types(failover)
        assert await holdings(standby) == (b"ee", 2, "e1 e2 last")
        await work(standby, 3)
        assert "a failover is in force" not in await types(status)

        world.heal()
        await home.start()
        await repeats("dwcp state verify --region eu-west")
        await pause_s(20)
        assert "a failover is in force" in await types(status)
        assert "--keep" in await types(plan, exit_code=1)  # both have changed jobs/last
        assert stranded_entry()["index"] == 3
        assert "Failed back" in await types(f"{failback.strip()} --keep us-east")
        await work(home, 4, wait="all")
        assert await holdings(home) == (b"eeue", 5, "e1 e2 e3 e4 last u3")
        await repeats(readiness)


async def test_the_single_commands_move_state_keys_and_logs(monkeypatch):
    async with after_the_loss(monkeypatch) as world:
        home, standby = world
        for slip in (
            "promote '*' --from eu-wset",
            "promote orders --from eu-west",
            "failover --all --from eu-wset",
            "failback --all --from eu-west",
        ):
            await types(f"dwcp mirror {slip} --to us-east --force", exit_code=3)
        promotion = await types(await steps_in_help("mirror promote", "To fail over"))
        assert "`dwcp log promote --all --from eu-west --to us-east`" in promotion
        assert "staleness" in await types("dwcp status --region us-east")
        assert "3 loaded" in await types(await steps_in_help("kv load", "To fail over"))
        promotion = await types(await steps_in_help("log promote", "To fail over"))
        assert "scheduler: promoted to epoch 2, with the entries up to 2" in promotion
        assert "eu-west does not answer, so any later entries" in promotion
        assert await holdings(standby) == (b"ee", 2, "e1 e2 last")
        await work(standby, 3)
        assert "scheduler us-east 2" in await types("dwcp log list --region us-east")
        await types("dwcp kv locks --region us-east")

        world.heal()
        await home.start()
        await repeats("dwcp state verify --region eu-west")
        await repeats(await steps_in_help("log promote", "To bring"))
        assert stranded_entry() == {"epoch": 1, "term": 1, "index": 3, "data": "ZQ=="}
        load = await types(await steps_in_help("kv load", "To bring"), exit_code=1)
        assert "jobs/last" in load.rpartition("}")[2]
        await work(home, 4, wait="all")
        assert await holdings(home) == (b"eeue", 5, "e1 e2 e3 e4 last u3")


async def test_a_forced_failover_that_names_the_wrong_region_is_refused():
    settings = SETTINGS | {"consensus": {"enabled": False}}
    async with World("abc", settings=settings, rare=Timers.FAUST | Timers.STREAMS) as world:
        a, b, _ = world
        await world.start()

        async def fail_over(source, target):
            order = {"from": source, "force": True}
            promotion = await target.node.post("/mirror/promote", order | {"topic": "*"})
            failover = await target.node.post("/mirror/failover", order | {"all": True})
            return promotion[0], failover[0]

        async def serves_orders():
            return (await a.node.get("/mirror"))[1]["topics"]

        assert await fail_over("c", b) == (200, 200)  # they share only state
        await a.open_log().create_topics([TopicSpec("orders", 1)])
        await b.node.post("/mirror", {"from": "a", "topic": "orders", "same_name": True})
        await until(serves_orders, 60, "a serves the topic")
        assert await fail_over("c", b) == (400, 400)
        assert await fail_over("b", a) == (400, 400)
        await b.node.post("/mirror", {"from": "c", "topic": "dwcp.log"})
        assert await fail_over("c", b) == (200, 200)


@pytest.mark.long("test_mirror_transitions.py")
async def test_a_topic_that_its_source_has_lost_is_copied_back():
    page = (ROOT / "docs/recovery/mirror.md").read_text()
    section = page.partition("## The source has lost a topic")[2].partition("\nUnder ")[0]
    *steps, cutover = (
        span.replace("eu-west", "a").replace("us-east", "b") for span in inline_code(section)
    )
    async with protected_regions() as loss:
        loss.a.cluster.delete("orders")
        del loss.a.cluster.group_offsets["billing"]  # as Kafka does with the topic's offsets
        await pause_s(20)

        await types("\n".join(steps))
        await repeats(cutover)

        assert loss.unread(loss.a, None, "orders") == "read unread"
        assert loss.unread(loss.a, "billing", "orders") == "unread"
