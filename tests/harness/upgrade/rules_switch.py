"""Regions are upgraded from the previous release under writes, and switch to merge rules 2."""

import asyncio
import contextlib
import json
import os
from unittest.mock import patch

from aiokafka import AIOKafkaProducer

from dwcp.client.http import get_json, get_lines, post_json
from tests.harness.asking import eventually, shown, until_document
from tests.harness.regions import Regions, running
from tests.harness.releases import PREVIOUS, unpack_release
from tests.harness.waiting import pause_s

PACE_S = 0.05


class Writer:
    """Writes in one region, by HTTP and with a stock client, and keeps what must be read.

    Attributes:
        http: Held while the region's node restarts, so that no outcome is unknown.
        resets: Whether it also writes what needs amendments.
    """

    def __init__(self, region):
        self.region, self.http, self.resets = region, asyncio.Lock(), False
        self.documents, self.adds, self.members = {}, 0, []
        self._round = 0

    async def connect(self, stack):
        bootstrap = self.region.broker.bootstrap
        producer = AIOKafkaProducer(bootstrap_servers=bootstrap, enable_idempotence=True)
        self._producer = await stack.enter_async_context(producer)

    async def produce(self, entity, **change):
        value = json.dumps({"entity": entity, **change}).encode()
        await self._producer.send_and_wait("dwcp.state", value, entity.encode())

    async def post(self, entity, **change):
        await post_json(self.region.url, "/state", {"entity": entity, **change})

    async def write_until(self, stop):
        while not stop.is_set():
            await self._write(self.produce, "stock")
            if not self.http.locked():
                async with self.http:
                    await self._write(self.post, "http")
            self._round += 1
            await pause_s(PACE_S)

    async def _write(self, send, way):
        entity = f"{way}/{self.region.name}/{self._round}"
        await send(entity, document={"n": self._round, "disks": [{"gb": 1}, {"gb": 2}]})
        await send(entity, patch={"/power": "on"})
        document = {"n": self._round, "disks": [{"gb": 1}, {"gb": 2}], "power": "on"}
        if self.resets:
            await send(entity, add={"/n": -1})
            await send(entity, patch={"/disks/0/gb": 9})
            await send(entity, add={"/n": -1})
            document |= {"n": self._round - 2, "disks": [{"gb": 9}, {"gb": 2}]}
        self.documents[entity] = document
        await send("shared", add={"/n": 1}, insert={"/members": [entity]})
        self.adds += 1
        self.members.append(entity)


@contextlib.asynccontextmanager
async def writing(writers):
    stop = asyncio.Event()
    async with asyncio.TaskGroup() as tasks:
        for writer in writers:
            tasks.create_task(writer.write_until(stop))
        yield
        stop.set()


async def documents(region):
    return {line["entity"]: line["document"] async for line in get_lines(region.url, "/state", {})}


async def until_read(writers, fixed):
    """Wait until every region reads exactly what was written, and return the number of entities."""
    expected = fixed | {key: value for one in writers for key, value in one.documents.items()}
    members = sorted(member for one in writers for member in one.members)
    expected["shared"] = {"n": sum(one.adds for one in writers), "members": members}
    for writer in writers:
        found = {}

        async def is_expected(region=writer.region, found=found):
            found.clear()
            found.update(await documents(region))
            found.get("shared", {}).get("members", []).sort()
            return found == expected

        with contextlib.suppress(TimeoutError):
            await eventually(is_expected, "all writes")
        assert found == expected, writer.region.name
    return len(expected)


async def until_verified(region):
    async def is_equal():
        verdict = await post_json(region.url, "/state/verify", {})
        assert not any(peer["repaired"] for peer in verdict["peers"]), verdict
        return verdict["is_equal"]

    await eventually(is_equal, f"equal state in {region.name}")
    status = await get_json(region.url, "/status")
    assert (status["repaired"], sum(status["deadletters"].values())) == (0, 0)


async def write_cases(writer, prefix):
    """Write what the two rules read differently."""
    await writer.produce(f"{prefix}/stock", document={"n": 100})
    await writer.produce(f"{prefix}/stock", add={"/n": -1})
    await writer.produce(f"{prefix}/array", document={"disks": [{"gb": 1}, {"gb": 2}]})
    await writer.produce(f"{prefix}/array", patch={"/disks/0/gb": 9})
    await writer.produce(f"{prefix}/again", document={"life": 1})
    await writer.produce(f"{prefix}/again", insert={"/keys": ["ssh"]}, add={"/boots": 3})


async def recreate(writer, entity):
    await writer.produce(entity, document=None)
    await writer.produce(entity, document={"life": 2})


async def upgrade_and_switch(folder, names, *, busy_s, kills):
    """Run it all; return the numbers of entities and of increments that were checked."""
    state = {"merge_rules": 1}
    cluster = Regions(folder, names, node_config={"state": state})
    writers = [Writer(region) for region in cluster.regions.values()]
    first, last = writers[0], writers[-1]

    async def restart(writer, *, is_killed=False):
        async with writer.http:
            if is_killed:
                writer.region.kill_node()
            await writer.region.stop_node()
            await writer.region.start_node()
        await pause_s(busy_s)

    async with contextlib.AsyncExitStack() as stack:
        with patch.dict(os.environ, unpack_release(PREVIOUS, folder).env):
            stack.enter_context(running(cluster))
        for writer in writers:
            await writer.connect(stack)
        await write_cases(first, "old")
        await recreate(first, "old/again")
        await first.produce("shared", document={})
        await until_document(last.region, "shared", {})
        await until_document(last.region, "old/again", {"life": 2, "keys": ["ssh"], "boots": 3})
        await until_document(last.region, "old/stock", {"n": -1})
        fixed = await documents(first.region)

        state["merge_rules"] = 2
        async with writing(writers):
            for writer in writers[:-1]:
                await restart(writer)
            status = await get_json(first.region.url, "/status")
            assert status["merge_rules"]["in_force"] == 1
            assert (
                f"region {last.region.name} has a node that has `state.merge_rules: 1`"
                in (status["modules"]["state"]["cause"])
            )
            await restart(last)
            await cluster.wait_for_rules()
            await pause_s(busy_s)
        await until_read(writers, fixed)

        await write_cases(first, "new")
        await until_document(last.region, "new/again", {"life": 1, "keys": ["ssh"], "boots": 3})
        await recreate(last, "new/again")
        fixed |= {
            "new/stock": {"n": 99},
            "new/array": {"disks": [{"gb": 9}, {"gb": 2}]},
            "new/again": {"life": 2},
        }
        for writer in writers:
            writer.resets = True
        async with writing(writers):
            await pause_s(busy_s)
            for number in range(kills):
                await restart(writers[number % len(writers)], is_killed=True)
        count = await until_read(writers, fixed)
        for writer in writers:
            await until_verified(writer.region)
            await shown(
                writer.region.url, "/status", lambda s: s["modules"]["state"]["cause"] == ""
            )
        return count, sum(writer.adds for writer in writers)
